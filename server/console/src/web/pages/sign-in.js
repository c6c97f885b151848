// Asks for a SASL user name and password, or for the access token.

import { call, messageOf } from "../api.js";
import { fill, h } from "../dom.js";
import { notice } from "../view.js";
import { field, muted } from "../widgets.js";

export function brand() {
  return h("div", "brand", h("img", { src: "logo.svg", alt: "" }), h("strong", "", "Ottla"), muted("Console"));
}

/**
 * @param {string} method
 * @param {() => void} onSignedIn
 */
export function signInPage(method, onSignedIn) {
  document.title = "Sign in · Ottla Console";
  const user = h("input", { autocomplete: "username", required: true, autofocus: true });
  const secret = h("input", { type: "password", autocomplete: "current-password", required: true });
  const status = h("div", "status");
  const confirm = h("button", { type: "submit", class: "primary" }, "Sign in");
  const usesToken = method === "token";

  /** @param {Event} event */
  async function submit(event) {
    event.preventDefault();
    confirm.disabled = true;
    try {
      await call("session.create", usesToken ? { token: secret.value } : { user: user.value, password: secret.value });
      onSignedIn();
    } catch (error) {
      fill(status, notice("bad", messageOf(error)));
    }
    confirm.disabled = false;
  }

  const fields = usesToken
    ? field("Access token", secret, "The console printed it at start-up, at the end of its address.")
    : [h("p", "muted", "Use your Kafka SASL account. Its ACLs apply."), field("User name", user), field("Password", secret)];
  return h("main", "sign-in", h("form", { class: "card stack", submit }, brand(), fields, status, confirm));
}
