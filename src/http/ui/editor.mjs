// Edits the text of a value. An editor outlives its view, so a draft survives updates and navigation.

import { fill, make, notice } from "./dom.mjs";
import { keyLink } from "./route.mjs";
import { jsonError } from "./text.mjs";
import { preview } from "./value.mjs";
import { VERBATIM, button, isConfirmed, small } from "./widgets.mjs";
import { prepareWrite } from "./write.mjs";

/** @typedef {import("./read.mjs").KeyState} KeyState */

const CONFLICT =
  "The key has changed since you began, and your text is not saved. Compare it with the current value below.";
const GONE = "The key was deleted or has expired, and your text is not saved. Saving creates the key again.";

/** @type {Map<string, Editor>} the open editors, by the link of their key */
export const editors = new Map();

addEventListener("beforeunload", (event) => {
  if ([...editors.values()].some((editor) => editor.isChanged())) event.preventDefault();
});

export class Editor {
  #area = /** @type {HTMLTextAreaElement} */ (make("textarea", { id: "draft", "aria-label": "Value", ...VERBATIM }));
  #problem = make("p", { class: "problem", role: "alert" });
  #actions = make("div", { class: "actions" });
  /** @type {{text: string, write: import("./write.mjs").Write} | null} a write whose outcome is unknown */
  #pending = null;
  #message = "";
  element = make("div", { id: "editor" }, this.#area, this.#problem, this.#actions);
  /** Tells the view to read the key again. */
  onSettled = () => {};

  /**
   * @param {import("./route.mjs").Path} path
   * @param {KeyState} base the state that a save replaces
   * @param {import("./read.mjs").Version} version
   * @param {import("./text.mjs").Editable} source
   */
  constructor(path, base, version, source) {
    this.path = path;
    this.base = base;
    this.latest = base;
    this.version = version;
    this.source = source;
    this.#area.value = source.text;
    this.#area.rows = Math.min(24, Math.max(6, source.text.split("\n").length + 1));
    this.#area.setSelectionRange(0, 0);
    this.#area.onkeydown = ({ key, ctrlKey, metaKey }) => {
      if (key === "Enter" && (ctrlKey || metaKey)) this.#save();
    };
    editors.set(keyLink(path), this);
  }

  isChanged() {
    return this.#area.value !== this.source.text || this.#pending !== null;
  }

  isOutdated() {
    return this.latest.etag !== this.base.etag;
  }

  /** @param {KeyState} latest */
  update(latest) {
    this.latest = latest;
    const isSaving = this.#area.readOnly;
    const hasConflict = this.isOutdated() && !isSaving && !this.#pending;
    const siblings = this.base.versions.length;
    fill(this.#problem, this.#message || (hasConflict && (latest.versions.length > 0 ? CONFLICT : GONE)));
    fill(
      this.#actions,
      button(isSaving ? "Saving …" : hasConflict ? "Save anyway" : "Save", () => this.#save(), { class: "primary" }),
      button("Cancel", () => this.#cancel()),
      small(siblings > 1 ? `Saving replaces all ${siblings} siblings.` : "Saving keeps the type, metadata and expiry."),
    );
  }

  async #save() {
    if (this.#area.readOnly) return;
    if (!this.isChanged() && !this.isOutdated() && this.base.versions.length === 1) return this.#close("No changes.");
    const text = this.#area.value;
    const write = this.#pending?.text === text ? this.#pending.write : await this.#prepare(text);
    if (!write) return;
    this.#area.readOnly = true;
    this.#message = "";
    this.update(this.latest);
    const { kind, reason } = await write();
    this.#area.readOnly = false;
    if (kind === "done") return this.#close("Saved.");
    this.#pending = kind === "unknown" ? { text, write } : null;
    this.#message = {
      conflict: CONFLICT,
      unknown: `Your text may or may not be saved. Press Save again: it will not be written twice. ${reason}`,
      refused: `Your text is not saved. ${reason}`,
    }[kind];
    if (!this.element.isConnected) notice(`${keyLink(this.path).slice(1)}: ${this.#message}`);
    this.update(this.latest);
    this.onSettled();
  }

  /**
   * Asks the questions that this save needs. Returns `null` if the user declines.
   * @param {string} text
   */
  async #prepare(text) {
    const error = this.source.isJson && jsonError(text);
    const question = "The text is no longer valid JSON. Save it anyway?";
    if (error && !(await isConfirmed(question, "Save it", error))) return null;
    // The key may change again while the dialog is open. Only the quoted state may be replaced.
    const seen = this.latest;
    if (this.isOutdated()) {
      const quote = seen.versions.map(preview).join("\n\n") || "(deleted or expired)";
      if (!(await isConfirmed("Replace this newer value with your text?", "Replace it", quote))) return null;
    }
    const template = seen.versions.length === 1 ? seen.versions[0] : this.version;
    return prepareWrite(this.path, seen, { ...template, content_encoding: null, data: this.source.encode(text) });
  }

  async #cancel() {
    if (this.#area.readOnly) return;
    if (!this.isChanged() || (await isConfirmed("Discard your text?", "Discard it"))) this.#close("");
  }

  /** @param {string} message */
  #close(message) {
    editors.delete(keyLink(this.path));
    if (this.element.isConnected) document.getElementById("view-title")?.focus();
    this.element.remove();
    notice(message);
    this.onSettled();
  }
}
