// Requests to the console's API. Each is a POST with the token and a JSON object of arguments.

const UNREACHABLE = "The console is not responding. Is `kafkalite console` still running?";

// Moves the token from the URL to local storage, where a reload and other tabs find it.
const tokenInUrl = new URLSearchParams(location.search).get("token");
history.replaceState(null, "", location.pathname + location.hash);
const token = tokenInUrl ?? localStorage.getItem("token");
export const rememberToken = () => localStorage.setItem("token", token);

async function post(name, args, signal) {
  const headers = { authorization: `Bearer ${encodeURIComponent(token)}`, "content-type": "application/json" };
  const body = JSON.stringify(args);
  const response = await explainingOutage(fetch(`/api/${name}`, { method: "POST", headers, body, signal }));
  if (response.ok) return response;

  if (response.headers.get("content-type") === "application/json") {
    const { error } = await response.json();
    throw new Error(error);
  }
  throw new Error(`The request failed with status ${response.status}. See the output of \`kafkalite console\`.`);
}

// Replaces the browser's message for a broken connection.
function explainingOutage(promise) {
  return promise.catch((error) => {
    throw error.name === "AbortError" ? error : new Error(UNREACHABLE);
  });
}

export async function request(name, args = {}, signal = null) {
  const response = await post(name, args, signal);
  return explainingOutage(response.json());
}

export async function requestBlob(name, args) {
  const response = await post(name, args);
  return explainingOutage(response.blob());
}

// Yields the JSON lines of a response as they arrive, in lists.
export async function* stream(name, args, signal) {
  const response = await post(name, args, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let incompleteLine = "";
  while (true) {
    const chunk = await explainingOutage(reader.read());
    if (chunk.done) return;

    const lines = (incompleteLine + chunk.value).split("\n");
    incompleteLine = lines.pop();
    yield lines.map((line) => JSON.parse(line));
  }
}

export const sleep = (milliseconds) =>
  new Promise((resolve) => {
    setTimeout(resolve, milliseconds);
  });
