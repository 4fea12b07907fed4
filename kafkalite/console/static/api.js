// Requests to the console's API. Each is a POST with the token and a JSON object of arguments.

const UNREACHABLE = "The console is not responding. Is `kafkalite console` still running?";

// Moves the token from the URL to local storage, where a reload and other tabs find it.
const given = new URLSearchParams(location.search).get("token");
history.replaceState(null, "", location.pathname + location.hash);
const token = given ?? localStorage.getItem("token");
export const rememberToken = () => localStorage.setItem("token", token);

async function post(name, args, signal) {
  const headers = { authorization: `Bearer ${encodeURIComponent(token)}`, "content-type": "application/json" };
  const response = await reaching(fetch(`/api/${name}`, { method: "POST", headers, body: JSON.stringify(args), signal }));
  if (response.ok) return response;
  const isExplained = response.headers.get("content-type") === "application/json";
  throw new Error(isExplained ? (await response.json()).error : `The request failed with status ${response.status}. See the output of \`kafkalite console\`.`);
}

// Replaces the browser's message for a broken connection.
const reaching = (promise) => promise.catch((error) => {
  throw error.name === "AbortError" ? error : new Error(UNREACHABLE);
});

export const request = async (name, args = {}, signal = null) => reaching((await post(name, args, signal)).json());
export const requestBlob = async (name, args) => reaching((await post(name, args)).blob());

// Yields the JSON lines of a response as they arrive, in lists.
export async function* stream(name, args, signal) {
  const reader = (await post(name, args, signal)).body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let chunk = await reaching(reader.read()); !chunk.done; chunk = await reaching(reader.read())) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    yield lines.map((line) => JSON.parse(line));
  }
}

export const sleep = (milliseconds) => new Promise((resolve) => { setTimeout(resolve, milliseconds); });
