// The view of one key: its value or siblings, and the actions on them.

import { RETRY_MS, Refusal, accepted, describe, isTemporary, pause, send } from "./api.mjs";
import { keyText, utf8 } from "./bytes.mjs";
import { may } from "./catalog.mjs";
import { at, fill, make, notice } from "./dom.mjs";
import { Editor, editors } from "./editor.mjs";
import { isPicture, keyUrl, readKey, waitForChange } from "./read.mjs";
import { replicasView } from "./replicas.mjs";
import { bucketLink, keyLink } from "./route.mjs";
import { editable } from "./text.mjs";
import { fitsPage, preview, saveFile, valueView } from "./value.mjs";
import { button, isConfirmed, keyHeading, small } from "./widgets.mjs";
import { clock, count, size } from "./words.mjs";
import { prepareWrite } from "./write.mjs";

/** @typedef {import("./read.mjs").KeyState} KeyState */
/** @typedef {import("./read.mjs").Version} Version */

export class KeyView {
  #summary = make("p", { id: "summary", class: "about", role: "status" }, "Loading …");
  #problem = make("p", { class: "problem", role: "alert" });
  #versions = make("ul", { id: "versions" });
  #replicas = make("section", { id: "replicas" });
  #reading = new AbortController();
  /** Set when the user accepts a read from one replica. Such a value may be old, so it can't be changed. */
  #isFromOne = false;
  /** Set until the first read, if the user has come to create the key. */
  #isNew;

  /**
   * @param {import("./route.mjs").Path} path
   * @param {AbortSignal} signal ends the view
   * @param {boolean} isNew
   */
  constructor(path, signal, isNew) {
    this.#isNew = isNew;
    // A reload must not begin another creation.
    if (isNew) history.replaceState(null, "", keyLink(path));
    this.path = path;
    this.name = `${path.bucket}/${keyText(path.key)}`;
    this.signal = signal;
    const main = make("section", {}, keyHeading(path), this.#summary, this.#problem, this.#versions);
    this.element = make("div", { class: "columns" }, main, this.#replicas);
    addEventListener("nodeschange", () => this.#showReplicas(signal), { signal });
    if (!editors.get(keyLink(path))?.isChanged()) editors.delete(keyLink(path));
    this.#showEditor();
    this.#follow();
  }

  #url() {
    return keyUrl(this.path) + (this.#isFromOne ? "?r=1" : "");
  }

  /** Reads the key now, and again after each change. */
  async #follow() {
    this.#reading.abort();
    this.#reading = new AbortController();
    const signal = AbortSignal.any([this.signal, this.#reading.signal]);
    while (!signal.aborted) {
      try {
        this.#showReplicas(signal);
        const state = await readKey(this.#url(), signal);
        const values = await Promise.all(state.versions.map(valueView));
        signal.throwIfAborted();
        fill(this.#summary, this.#summaryOf(state));
        fill(
          this.#versions,
          state.versions.map((version, index) => this.#card(state, version, values[index])),
          this.#createButton(state),
        );
        this.#showEditor(state);
        if (this.#isFromOne) return;
        if (this.#isNew) this.#create(state);
        await waitForChange(this.path, state, signal);
      } catch (error) {
        if (signal.aborted) return;
        const lacksQuorum = error instanceof Refusal && error.status >= 500 && !this.#isFromOne;
        fill(this.#summary, describe(error), " ", lacksQuorum && this.#levelButton());
        this.#showEditor();
        if (!isTemporary(error)) return;
        await pause(RETRY_MS, signal);
      }
    }
  }

  #levelButton() {
    return button(this.#isFromOne ? "Read normally" : "Read from one replica", () => {
      this.#isFromOne = !this.#isFromOne;
      this.#follow();
    });
  }

  /** @param {AbortSignal} signal */
  async #showReplicas(signal) {
    const view = await replicasView(this.path, signal).catch(() => null);
    if (!signal.aborted) fill(this.#replicas, view);
  }

  /** @param {KeyState} [state] */
  #showEditor(state) {
    const editor = editors.get(keyLink(this.path));
    if (editor) {
      editor.onSettled = () => this.#follow();
      if (state && !this.#isFromOne) editor.update(state);
      if (!this.element.contains(editor.element)) this.#versions.before(editor.element);
    }
    const isRepeated = editor && editor.base.versions.length <= 1 && !editor.isOutdated();
    this.#versions.toggleAttribute("hidden", Boolean(isRepeated));
  }

  /** @param {KeyState} state */
  #summaryOf({ versions: { length } }) {
    if (this.#isFromOne) {
      return [`One replica has ${count(length, "version")}. The others may have newer ones. `, this.#levelButton()];
    }
    const rights = may("write", this.path.bucket) ? "" : " This token can't change it.";
    if (length === 1) return `The key has one value.${rights}`;
    if (length > 1)
      return `The key has ${length} siblings from concurrent writes.${rights || " Keep one, or edit one to merge them."}`;
    const href = bucketLink(this.path.bucket, { prefix: keyText(this.path.key) });
    return ["The key has no value. ", make("a", { href }, "List the keys that begin with it")];
  }

  /** @param {KeyState} state */
  #createButton(state) {
    if (state.versions.length > 0 || this.#isFromOne || !may("write", this.path.bucket)) return null;
    const create = button("Create this key", () => this.#create(state), { class: "primary" });
    return make("li", { "data-key": "none" }, make("div", { class: "actions" }, create));
  }

  /** @param {KeyState} state */
  #create(state) {
    this.#isNew = false;
    if (editors.has(keyLink(this.path))) return;
    if (state.versions.length > 0) return fill(this.#problem, "This key exists already. Edit it, or use another name.");
    this.#open(state, null, { text: "", isJson: false, encode: utf8 });
  }

  /**
   * @param {KeyState} state
   * @param {Version} version
   * @param {Element} value
   */
  #card(state, version, value) {
    const facts = [
      version.content_type,
      version.content_encoding,
      !version.deleted && size(version.bytes),
      `written ${clock(version.modified)}`,
      version.expires && `expires ${clock(version.expires)}`,
      version.revision && `revision ${version.revision}`,
      ...Object.entries(version.meta).map(([name, text]) => `${name}: ${text}`),
    ];
    return make(
      "li",
      { "data-key": state.versions.length > 1 && version.version },
      make("div", {}, value),
      small(facts.filter(Boolean).join(" · ")),
      make("div", { class: "actions" }, this.#actions(state, version)),
    );
  }

  /**
   * @param {KeyState} state
   * @param {Version} version
   */
  #actions(state, version) {
    const isSibling = state.versions.length > 1;
    const action = (/** @type {string} */ text, /** @type {() => unknown} */ run, kind = "") =>
      button(text, run, {
        class: kind,
        "data-key": text,
        "aria-label": isSibling && `${text}: ${preview(version).slice(0, 60)}`,
      });
    const download = !version.deleted && action("Download", () => this.#download(version));
    if (this.#isFromOne || !may("write", this.path.bucket)) return [download];
    const mayBeText = !version.deleted && !isPicture(version.content_type);
    return [
      isSibling && action("Keep this one", () => this.#keep(state, version), "primary"),
      mayBeText && action("Edit", () => this.#edit(state, version), isSibling ? "" : "primary"),
      download,
      version === state.versions.at(-1) &&
        button(isSibling ? "Delete all" : "Delete", () => this.#delete(state), { class: "danger" }),
    ];
  }

  /**
   * @param {KeyState} state
   * @param {Version} version
   */
  #edit(state, version) {
    const { data, content_encoding: encoding } = version;
    const isLarge = !fitsPage(version);
    const source = !isLarge && !encoding && editable(data);
    if (!source) {
      const why = encoding
        ? `is encoded as ${encoding}`
        : isLarge
          ? "is too large"
          : "is binary or has mixed line ends";
      return fill(
        this.#problem,
        `The page can't edit this value safely: it ${why}. Download it, and use starling put.`,
      );
    }
    this.#open(state, version, source);
  }

  /**
   * @param {KeyState} state
   * @param {Version | null} version
   * @param {import("./text.mjs").Editable} source
   */
  #open(state, version, source) {
    new Editor(this.path, state, version, source);
    fill(this.#problem);
    this.#showEditor(state);
    at("draft").focus();
  }

  /**
   * @param {KeyState} state
   * @param {Version} version
   */
  async #keep(state, version) {
    const question = `Keep this version of ${this.name}, and discard ${count(state.versions.length - 1, "sibling")}?`;
    if (!(await isConfirmed(question, "Keep it", preview(version)))) return;
    await this.#send(prepareWrite(this.path, state, version.deleted ? null : version), "Kept.");
  }

  /** @param {KeyState} state */
  async #delete(state) {
    const quote = state.versions.map(preview).join("\n\n");
    if (!(await isConfirmed(`Delete ${this.name}? This can't be undone.`, "Delete it", quote))) return;
    await this.#send(prepareWrite(this.path, state, null), "Deleted.");
  }

  /**
   * @param {import("./write.mjs").Write} write
   * @param {string} success
   */
  async #send(write, success, isRetry = false) {
    fill(this.#problem);
    at("view-title").focus();
    const { kind, reason } = await write();
    const message = {
      done: success,
      conflict: isRetry
        ? "The key has changed, perhaps by your earlier attempt. Check its current value."
        : "Nothing was written, because the key has changed. Check its current value, and decide again.",
      unknown: `The write may or may not be done. It is safe to try again. ${reason} `,
      refused: `Nothing was written. ${reason}`,
    }[kind];
    if (kind === "done" || this.signal.aborted) notice(message);
    else
      fill(this.#problem, message, kind === "unknown" && button("Try again", () => this.#send(write, success, true)));
    this.#follow();
  }

  /** @param {Version} version */
  async #download({ data, isWhole }) {
    const readValue = async (/** @type {Response} */ response) => {
      if (response.status === 300) throw new Refusal({ detail: "the key has siblings now: choose one" });
      return (await accepted(response)).blob();
    };
    try {
      saveFile(isWhole ? data.slice() : await send(this.#url(), {}, readValue), this.name.split("/").at(-1) || "value");
    } catch (error) {
      notice(describe(error));
    }
  }
}
