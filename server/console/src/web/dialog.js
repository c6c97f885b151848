// Modal forms, including the confirmation that precedes every destructive action.

import { messageOf } from "./api.js";
import { fill, h } from "./dom.js";
import { notice } from "./view.js";
import { button, field } from "./widgets.js";

/**
 * @typedef {object} DialogOptions
 * @property {string} title
 * @property {string} action The label of the submit button.
 * @property {import("./dom.js").Child} body
 * @property {() => Promise<void>} submit If it fails, the dialog stays open and shows the error.
 * @property {boolean} [danger]
 * @property {string} [typeToConfirm] A name that the user must type first.
 */

/** @param {DialogOptions} options */
export function openDialog({ title, action, body, submit, danger, typeToConfirm }) {
  const status = h("div", "status");
  const confirm = h("button", { type: "submit", class: danger ? "danger solid" : "primary" }, action);
  const cancel = button("Cancel", () => dialog.close());
  const typed = h("input", { autocomplete: "off", spellcheck: "false" });
  let isBusy = false;
  const update = () => {
    confirm.disabled = isBusy || (typeToConfirm !== undefined && typed.value !== typeToConfirm);
    cancel.disabled = isBusy;
  };
  typed.addEventListener("input", update);
  update();

  /** @param {Event} event */
  async function onSubmit(event) {
    event.preventDefault();
    if (confirm.disabled) return;
    isBusy = true;
    update();
    try {
      await submit();
      dialog.close();
    } catch (error) {
      fill(status, notice("bad", messageOf(error)));
    }
    isBusy = false;
    update();
  }

  const guard = typeToConfirm !== undefined && field("Type its name to confirm", typed);
  const form = h("form", { submit: onSubmit },
    h("h2", "", title), h("div", "stack", body, guard, status), h("footer", "", cancel, confirm));
  const dialog = h("dialog", { "aria-label": title, close: () => dialog.remove() }, form);
  // Escape would hide the result of a request that is already sent.
  dialog.addEventListener("cancel", (event) => isBusy && event.preventDefault());
  document.body.append(dialog);
  dialog.showModal();
  if (danger && !guard) cancel.focus();
}
