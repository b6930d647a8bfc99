// The form that asks for a user and a password.

import { h } from "./dom.js";
import { sentence } from "./format.js";
import { redraw } from "./live.js";
import { notice } from "./parts.js";
import { logIn } from "./session.js";

let problem = "";
let isBusy = false;

export function loginForm() {
  return h("form.card.login", { key: "login", method: "post", onsubmit },
    h("h1", "Log in"),
    h("p.muted", "This cluster has authentication enabled. You see what your roles allow."),
    h("label.field", "User",
      h("input", { name: "user", autocomplete: "username", autocapitalize: "off", required: true, mounted: (input) => input.focus() })),
    h("label.field", "Password", h("input", { name: "password", type: "password", autocomplete: "current-password" })),
    h("div", { role: "alert" }, problem && notice("bad", problem)),
    h("button.primary", { "aria-disabled": isBusy }, "Log in"));
}

async function onsubmit(event) {
  event.preventDefault();
  if (isBusy) return;
  const { user, password } = event.target.elements;
  [problem, isBusy] = ["", true];
  redraw();
  try {
    await logIn(user.value, password.value);
  } catch (error) {
    problem = error.refusal === "WrongPassword" ? "The user or the password is wrong." : sentence(error.message);
    password.select();
  }
  isBusy = false;
  redraw();
}
