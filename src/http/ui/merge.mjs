// Finds the fields that the user has changed in a JSON object, and applies them to the object's current state.

import { canonical } from "./json.mjs";

/** @typedef {import("./json.mjs").Json} Json */
/** @typedef {import("./json.mjs").Fields} Fields */
/**
 * A field that the user has set or deleted. A missing value is `undefined`.
 * @typedef {{pointer: string, mine?: Json, theirs?: Json, isConflict: boolean}} Replacement
 */
/** @typedef {{pointer: string, add: string[], remove: string[]}} ArrayChange */

export class Merge {
  /** @type {Replacement[]} */
  replacements = [];
  /** @type {ArrayChange[]} */
  arrays = [];

  /**
   * @param {Fields[]} bases the object that the user began with, and the user's saves whose outcome is unknown
   * @param {Fields} mine the user's object
   * @param {Fields} theirs the stored object
   */
  constructor(bases, mine, theirs) {
    this.result = this.#object("", bases, mine, theirs);
    this.paths = this.replacements.length + this.arrays.length;
  }

  /** The JSON of the edit that turns the stored object into `result`. */
  edit() {
    /** @type {Record<string, Fields>} */
    const operations = { set: new Map(), add: new Map(), remove: new Map() };
    const deleted = [];
    for (const { pointer, mine } of this.replacements) {
      if (mine === undefined) deleted.push(JSON.stringify(pointer));
      else operations.set.set(pointer, mine);
    }
    for (const { pointer, add, remove } of this.arrays) {
      if (add.length > 0) operations.add.set(pointer, add);
      if (remove.length > 0) operations.remove.set(pointer, remove);
    }
    /** @type {Fields} */
    const edit = new Map(Object.entries(operations).filter(([, paths]) => paths.size > 0));
    if (deleted.length > 0) edit.set("delete", deleted);
    return canonical(edit);
  }

  /** @type {(pointer: string, bases: Fields[], mine: Fields, theirs: Fields) => Fields} */
  #object(pointer, bases, mine, theirs) {
    const result = new Map(theirs);
    for (const name of new Set([mine, ...bases].flatMap((fields) => [...fields.keys()]))) {
      const inner = `${pointer}/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`;
      const before = bases.map((base) => base.get(name));
      const value = this.#field(inner, before, mine.get(name), theirs.get(name));
      if (value === undefined) result.delete(name);
      else result.set(name, value);
    }
    return result;
  }

  /** @type {(pointer: string, bases: (Json | undefined)[], mine?: Json, theirs?: Json) => Json | undefined} */
  #field(pointer, bases, mine, theirs) {
    const [before, wanted, stored] = [bases.map(canonical), canonical(mine), canonical(theirs)];
    if (wanted === stored || before.every((text) => text === wanted)) return theirs;
    if (mine instanceof Map && theirs instanceof Map && bases.every((base) => base instanceof Map)) {
      return this.#object(pointer, bases, mine, theirs);
    }
    if (Array.isArray(mine) && Array.isArray(theirs) && bases.every((base) => Array.isArray(base))) {
      const [elements, current, ...earlier] = [mine, theirs, ...bases].map((array) => array.map(canonical));
      const result = this.#array(pointer, earlier, elements, current);
      if (result) return result;
    }
    this.replacements.push({ pointer, mine, theirs, isConflict: !before.includes(stored) });
    return mine;
  }

  /**
   * Returns `null` if `add` and `remove` can't express the change: they neither reorder nor repeat elements.
   * @type {(pointer: string, bases: string[][], mine: string[], theirs: string[]) => string[] | null}
   */
  #array(pointer, bases, mine, theirs) {
    const add = [...new Set(bases.flatMap((base) => without(mine, base)))];
    const remove = [...new Set(without(bases.flat(), mine))];
    const apply = (/** @type {string[]} */ elements) => [...without(elements, [...remove, ...add]), ...add];
    if (bases.some((base) => canonical(apply(base)) !== canonical(mine))) return null;
    // If both sides have replaced one element, a merge would keep both replacements.
    if (add.length > 0 && without(remove, theirs).length > 0) return null;
    this.arrays.push({ pointer, add, remove });
    return apply(theirs);
  }
}

/** @type {(elements: string[], unwanted: string[]) => string[]} */
function without(elements, unwanted) {
  const set = new Set(unwanted);
  return elements.filter((element) => !set.has(element));
}
