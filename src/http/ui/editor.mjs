// Edits the text of a value, or of a new key. An editor outlives its view, so a draft survives updates and navigation.

import { catalog } from "./catalog.mjs";
import { fill, make, notice } from "./dom.mjs";
import { saveFields, storedFields } from "./fields.mjs";
import { parseObject } from "./json.mjs";
import { keyLink } from "./route.mjs";
import { isJson, jsonError } from "./text.mjs";
import { preview } from "./value.mjs";
import { VERBATIM, button, isConfirmed, small } from "./widgets.mjs";
import { prepareCreation, prepareWrite } from "./write.mjs";

/** @typedef {import("./read.mjs").KeyState} KeyState */

const CONFLICT =
  "The key has changed since you began, and your text is not saved. Compare it with the current value below.";
const GONE = "The key was deleted or has expired, and your text is not saved. Saving creates the key again.";
const EXISTS = "Somebody else has created this key, and your text is not saved. To change the value below, cancel.";
const OVERTAKEN = "The key has changed, perhaps by your earlier attempt. Compare your text with the current value.";

/** @type {Map<string, Editor>} the open editors, by the link of their key */
export const editors = new Map();

addEventListener("beforeunload", (event) => {
  if ([...editors.values()].some((editor) => editor.isChanged())) event.preventDefault();
});

export class Editor {
  #area = /** @type {HTMLTextAreaElement} */ (make("textarea", { id: "draft", "aria-label": "Value", ...VERBATIM }));
  #problem = make("p", { class: "problem", role: "alert" });
  #actions = make("div", { class: "actions" });
  /** @type {{text: string, retry?: import("./write.mjs").Write} | null} the last save, if its outcome is unknown */
  #pending = null;
  /** @type {Set<string>} the texts of all saves that may have been applied */
  #inDoubt = new Set();
  /** @type {() => string} says why the last save has failed. A conflict is described from the latest state */
  #failure = () => "";
  element = make("div", { id: "editor" }, this.#area, this.#problem, this.#actions);
  /** Tells the view to read the key again. */
  onSettled = () => {};

  /**
   * @param {import("./route.mjs").Path} path
   * @param {KeyState} base the state that a save replaces
   * @param {import("./read.mjs").Version | null} version `null` for a new key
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
    return this.#area.value !== this.source.text || this.#inDoubt.size > 0;
  }

  isOutdated() {
    return this.latest.etag !== this.base.etag;
  }

  /** Whether a save sends only the changed fields. An unchanged key of an exact bucket gets the text as it is typed. */
  #savesFields() {
    const { bucket } = this.path;
    if (!this.version || !(this.isOutdated() || catalog.buckets.get(bucket)?.documents)) return false;
    return Boolean(storedFields(bucket, this.latest) && parseObject(this.source.text));
  }

  /** @param {KeyState} latest */
  update(latest) {
    this.latest = latest;
    const isSaving = this.#area.readOnly;
    const savesFields = this.#savesFields();
    const hasConflict = this.isOutdated() && !savesFields && !isSaving && !this.#pending;
    const action = !this.version ? "Create" : hasConflict ? "Save anyway" : "Save";
    fill(this.#problem, this.#failure() || (hasConflict && this.#conflict()));
    fill(
      this.#actions,
      button(isSaving ? "Saving …" : action, () => this.#save(), { class: "primary" }),
      button("Cancel", () => this.#cancel()),
      small(savesFields ? "Only the fields that you change are saved." : this.#effect()),
    );
  }

  #conflict() {
    if (this.version && this.latest.versions.length === 0) return GONE;
    if (this.#inDoubt.size > 0) return OVERTAKEN;
    return this.version ? CONFLICT : EXISTS;
  }

  #effect() {
    if (!this.version) return "JSON is stored as application/json, and other text as text/plain.";
    const siblings = this.base.versions.length;
    return siblings > 1 ? `Saving replaces all ${siblings} siblings.` : "Saving keeps the type, metadata and expiry.";
  }

  async #save() {
    if (this.#area.readOnly) return;
    const isCurrent = !this.isOutdated() || this.#savesFields();
    if (!this.isChanged() && isCurrent && this.base.versions.length === 1) return this.#close("No changes.");
    const text = this.#area.value;
    this.#area.readOnly = true;
    this.#failure = () => "";
    this.update(this.latest);
    const outcome = await this.#write(text);
    this.#area.readOnly = false;
    if (!outcome) return this.update(this.latest);
    if (outcome.kind === "done") return this.#close(this.version ? "Saved." : "Created.");
    const { reason, retry } = outcome;
    const kind = outcome.kind === "refused" && this.#inDoubt.has(text) ? "unknown" : outcome.kind;
    if (kind === "unknown") this.#inDoubt.add(text);
    this.#pending = kind === "unknown" ? { text, retry } : null;
    this.#failure = {
      conflict: () => this.#conflict(),
      unknown: () => `Your text may or may not be saved. Try again: it will not be written twice. ${reason}`,
      refused: () => `Your text is not saved. ${reason}`,
    }[kind];
    if (!this.element.isConnected) notice(`${keyLink(this.path).slice(1)}: ${this.#failure()}`);
    this.update(this.latest);
    this.onSettled();
  }

  /**
   * Returns `null` if the user declines.
   * @param {string} text
   */
  async #write(text) {
    const [mine, base] = [text, this.source.text].map(parseObject);
    const retry = this.#pending?.text === text && this.#pending.retry;
    if (retry || !mine || !this.#savesFields()) {
      const write = retry || (await this.#prepare(text));
      const outcome = write && (await write());
      // The change that has caused a conflict may concern other fields.
      if (outcome?.kind !== "conflict" || !mine || !base) return outcome;
    }
    const bases = [this.source.text, ...this.#inDoubt].flatMap((text) => parseObject(text) ?? []);
    return saveFields(this.path, bases, mine);
  }

  /**
   * Prepares a write of the whole text, and asks the questions that it needs. Returns `null` if the user declines.
   * @param {string} text
   */
  async #prepare(text) {
    const error = (this.version ? this.source.isJson : /^\s*[{[]/.test(text)) && jsonError(text);
    if (error && !(await isConfirmed("The text is not valid JSON. Save it anyway?", "Save it", error))) return null;
    if (!this.version) {
      return prepareCreation(this.path, isJson(text) ? "application/json" : "text/plain; charset=utf-8", text);
    }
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
