// Dialogs, confirmations, and the message that follows a change.
import { button, h } from "./dom.js";

const TOAST_MS = 6000;
const UNSEEN_MS = 500; // nobody has read a dialog sooner than this
const toast = document.getElementById("toast");
let timer = null;

export function notify(text) {
  toast.textContent = text;
  clearTimeout(timer);
  timer = setTimeout(() => {
    toast.textContent = "";
  }, TOAST_MS);
}

// If the first click of a double click has opened a dialog, the second lands on whichever of its buttons is there.
function ignoreRestOfDoubleClick(dialog) {
  function onClick(event) {
    if (event.detail > 1) {
      event.preventDefault();
      event.stopPropagation();
    } else {
      dialog.removeEventListener("click", onClick, true);
    }
  }

  dialog.addEventListener("click", onClick, true);
}

// Opens a modal dialog, which removes itself when it is closed.
export function openDialog(title, className, ...children) {
  // A double click would otherwise open the same dialog twice.
  for (const other of document.querySelectorAll("dialog")) {
    if (other.ariaLabel === title) other.close();
  }

  const close = h(
    "button",
    { type: "button", ariaLabel: "Close", className: "quiet", onclick: () => dialog.close() },
    "✕",
  );
  const dialog = h(
    "dialog",
    { ariaLabel: title, className },
    h("div", { className: "title" }, h("h2", {}, title), close),
    children,
  );
  dialog.addEventListener("close", () => dialog.remove());
  ignoreRestOfDoubleClick(dialog);
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

// Shows a form, and calls `submit` when the user confirms it. The dialog stays open if that throws or returns false, so
// it can ask a second question. Resolves to whether it was submitted. A destructive action starts with the focus on
// Cancel, so that an extra Enter confirms nothing.
export function ask({ title, body, action, isDestructive = false, submit = () => {} }) {
  const problem = h("p", { className: "alert", role: "alert", hidden: true });
  const cancel = button("Cancel", () => dialog.close());
  const confirm = h("button", { className: isDestructive ? "danger" : "main" }, action);
  const form = h(
    "form",
    { className: "stack" },
    body,
    problem,
    h("div", { className: "buttons end" }, cancel, confirm),
  );
  const dialog = openDialog(title, "", form);
  const defaultButton = isDestructive ? cancel : confirm;
  const focused = form.querySelector("input, select, textarea") ?? defaultButton;
  focused.focus();
  let running = Promise.resolve(false);

  // A second tap or Enter does not count as a double click, so it is recognized by its time.
  confirm.ariaDisabled = "true";
  setTimeout(() => {
    confirm.ariaDisabled = null;
  }, UNSEEN_MS);

  async function run() {
    confirm.disabled = true;
    cancel.disabled = true;
    problem.hidden = true;
    try {
      if ((await submit()) === false) return false;
      dialog.close();
      return true;
    } catch (error) {
      problem.textContent = error.message;
      problem.hidden = false;
      if (!dialog.open) notify(error.message);
      return false;
    } finally {
      confirm.disabled = false;
      cancel.disabled = false;
    }
  }

  form.oninput = () => {
    problem.hidden = true;
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    if (!confirm.ariaDisabled) running = run();
  };
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(running));
  });
}

export const warning = (text) => text && h("p", { className: "alert" }, text);

export const facts = (...items) =>
  h(
    "ul",
    {},
    items.filter(Boolean).map((item) => h("li", {}, item)),
  );

// A button that copies text. `content` returns a promise of a Blob, or the text itself.
export function copyButton(label, content) {
  const element = button(
    "Copy",
    async () => {
      try {
        const blob = Promise.resolve(content()).then((text) => new Blob([text], { type: "text/plain" }));
        await navigator.clipboard.write([new ClipboardItem({ "text/plain": blob })]);
        element.textContent = "Copied";
      } catch (error) {
        element.textContent = "Copy failed";
        element.title = error.message;
      }
      setTimeout(() => {
        element.textContent = "Copy";
      }, 2000);
    },
    "small",
  );
  element.ariaLabel = label;
  return element;
}
