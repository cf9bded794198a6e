// The user's access token. It is stored for this tab only, and sent only in the header `Authorization`.

import { at } from "./dom.mjs";

/** @typedef {import("./api.mjs").Refusal} Refusal */
/** @typedef {import("./api.mjs").Verdict} Verdict */

const KEPT_AS = "starling-token";
const ABOUT = "It stays in this tab, and is gone when you close it.";
const READABLE = "This page does not use TLS: anyone who can read the network can read the token.";

/** Empty if there is no token. */
let token = remembered();

function remembered() {
  try {
    return sessionStorage.getItem(KEPT_AS) ?? "";
  } catch {
    // The browser blocks storage.
    return "";
  }
}

/** @param {string} text */
function keep(text) {
  token = text;
  try {
    if (text) sessionStorage.setItem(KEPT_AS, text);
    else sessionStorage.removeItem(KEPT_AS);
  } catch {
    // Without storage, the token lasts until the next reload.
  }
}

function hasToken() {
  return token !== "";
}

/** @returns {Record<string, string>} */
export function credentials() {
  return token ? { Authorization: `Bearer ${token}` } : {};
}

function field() {
  return /** @type {HTMLInputElement} */ (at("token"));
}

/**
 * Asks for a token, and says why.
 * @param {Refusal} refusal the node's 401 or 403
 * @returns {Verdict} the headline above the form
 */
export function askForToken({ status, message }) {
  const isRefused = hasToken();
  if (at("enter").hidden || isRefused) {
    document.body.classList.add("closed");
    at("enter").hidden = false;
    field().value = "";
    field().focus();
  }
  field().setAttribute("aria-invalid", String(isRefused));
  at("token-about").textContent = isSecureContext ? ABOUT : `${ABOUT} ${READABLE}`;
  at("forget").hidden = !isRefused;
  at("metrics").hidden = true;
  const why = isRefused
    ? `The node says: ${message}.`
    : "An administrator can create one with `starling token create`.";
  const does = !isRefused
    ? "asks for a token"
    : status === 403
      ? "lets this token see nothing"
      : "does not accept this token";
  return {
    severity: "unknown",
    code: "no-answer",
    sentence: `Not known. The node ${does}.`,
    why,
    advice: [],
    also: [],
  };
}

/** Shows the page again, once the node accepts the token. */
export function showOpen() {
  document.body.classList.remove("closed");
  at("enter").hidden = true;
  field().value = "";
  at("forget").hidden = !hasToken();
  // A link can't carry the token.
  at("metrics").hidden = hasToken();
}

/**
 * Handles the token form, and the button that forgets the token.
 * @param {() => Promise<void>} retry asks the node again
 */
export function takeTokenOnInput(retry) {
  at("enter").addEventListener("submit", (event) => {
    event.preventDefault();
    const typed = field().value.trim();
    // Browsers refuse to send anything else in a header.
    const isPlain = /^[!-~]+$/.test(typed);
    field().setCustomValidity(isPlain ? "" : "A token has no spaces, accents or line breaks: copy it again.");
    if (!field().reportValidity()) return;
    keep(typed);
    retry();
  });
  field().addEventListener("input", () => field().setCustomValidity(""));
  at("forget").addEventListener("click", () => {
    keep("");
    // The reload removes all data that was read with the token.
    location.reload();
  });
}
