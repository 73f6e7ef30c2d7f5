// The edit of one resource. The tab keeps it until it is saved or discarded, and the gateway checks it while it changes.

import { ApiError, mayWrite, path, request } from "../api.ts";
import { fill, h } from "../dom.ts";
import type { View } from "../router.ts";
import { badge } from "../ui.ts";
import type { Mark } from "./code.ts";
import { draftName, type Resource, recall, remember, type Stored } from "./stored.ts";

/** The texts of an edit by their names, such as the source and the settings of a module. */
export type Parts = Record<string, string>;

export interface Position {
  line: number;
  column: number;
}

export interface Finding {
  pointer: string;
  detail: string;
  position?: Position | null;
  source_position?: Position | null;
  /** Only for a warning that strangers get in. */
  code?: string;
}

export interface Checked {
  errors: Finding[];
  warnings: Finding[];
  key: string | null;
  resource: Resource | null;
  sensitive: string | null;
  /** The values of the YAML, also of invalid fields, if the check was asked for them. */
  parsed?: unknown;
  /** The plugins of a valid route, in the order in which they run. */
  plugins?: { name: string; origin: string; runs: boolean; moved?: string }[];
  /** The JSON Schema of `config`, for a valid module that can run as a plugin. */
  config_schema?: object;
}

/** What a view says about the resource that it edits. */
export interface Subject {
  kind: string;
  /** Absent for a new resource, which starts with `template`. */
  key?: string;
  stored?: Stored;
  template?: Parts;
  /** Keeps the drafts of new resources apart that start with different templates. */
  templateName?: string;
  fromFile?: boolean;
  partsOf(resource: Resource): Parts;
  /** The YAML for the gateway. */
  body(parts: Parts): string;
  /** Whether the view has input that is not in the parts. */
  hasMore?(): boolean;
  /** Whether the parts have a sensitive field, as far as the view knows before the check. */
  hasSensitive?(parts: Parts): boolean;
  /** Whether the parts have all input. If not, the view shows what is missing. */
  isComplete?(): boolean;
  showParts(parts: Parts): void;
  showChecked?(checked: Checked): void;
  showFindings(findings: (Finding & Pick<Mark, "tone">)[]): void;
  focusError(error: Finding): void;
}

/** The version from which an edit has started. It has no tag if the resource did not exist. */
interface Base {
  parts: Parts;
  etag?: string;
}

/** The pause in typing after which the gateway checks the text. */
const PAUSE = 300;

export const sameParts = (a: Parts, b: Parts) => Object.keys(a).every((name) => a[name] === b[name]);

export class Draft {
  readonly subject: Subject;
  readonly view: View;
  /** Says whether the edit is saved and valid. */
  readonly status = h("span", { class: "row verdict", role: "status" });
  base: Base;
  parts: Parts;
  readonly #name: string;
  #isKept = true;
  /** Whether the text has a credential or a private key. Browsers write the storage of a tab to the disk. */
  #isSensitive = false;
  #timer = 0;
  #checking?: AbortController;
  #verdict?: HTMLElement;

  constructor(view: View, subject: Subject) {
    this.view = view;
    this.subject = subject;
    this.#name = draftName(subject.kind, subject.key ?? subject.templateName);
    const { stored, template = {} } = subject;
    const kept = recall<{ base: Base; parts: Parts }>(this.#name);
    this.base = kept?.base ?? { parts: stored ? subject.partsOf(stored.resource) : template, etag: stored?.etag };
    this.parts = kept?.parts ?? { ...this.base.parts };
    // Other views can be visited meanwhile, so only what the tab cannot keep needs a question.
    view.guard(() => (this.isChanged && !this.#isKept) || !!subject.hasMore?.());
    addEventListener("beforeunload", (event) => this.isChanged && event.preventDefault(), { signal: view.signal });
    view.signal.addEventListener("abort", () => clearTimeout(this.#timer));
  }

  get isChanged(): boolean {
    return !sameParts(this.parts, this.base.parts) || !!this.subject.hasMore?.();
  }

  /** Whether the edit must stay out of the storage of the tab, which would also get its base. */
  get isSensitive(): boolean {
    return this.#isSensitive || [this.parts, this.base.parts].some((parts) => this.subject.hasSensitive?.(parts));
  }

  /** Shows the parts, and checks them. */
  start(): void {
    this.subject.showParts(this.parts);
    this.edit({}, 0);
  }

  edit(parts: Parts, pause = PAUSE): void {
    Object.assign(this.parts, parts);
    this.#keep();
    this.#report(this.#verdict);
    this.#checking?.abort();
    this.#checkIn(pause);
  }

  /** Forgets the edit. */
  end(): void {
    this.base = { parts: this.parts };
    this.subject.hasMore = undefined;
    clearTimeout(this.#timer);
    remember(this.#name, undefined);
  }

  /** The result for the present text, with the focus at its first error. `undefined` if it has one. */
  async valid(): Promise<(Checked & { key: string; resource: Resource; body: string }) | undefined> {
    if (this.subject.isComplete?.() === false) return;
    clearTimeout(this.#timer);
    const body = this.subject.body(this.parts);
    const checked = await this.#check();
    const { errors, key, resource } = checked;
    if (errors[0]) this.subject.focusError(errors[0]);
    else if (key && resource) return { ...checked, key, resource, body };
  }

  #keep(): void {
    const { isSensitive } = this;
    const isWanted = !isSensitive && !sameParts(this.parts, this.base.parts);
    const edit = isWanted ? { base: this.base, parts: this.parts } : undefined;
    this.#isKept = remember(this.#name, edit) && !isSensitive;
  }

  #checkIn(pause: number): void {
    clearTimeout(this.#timer);
    // The status already shows why a check has failed.
    this.#timer = setTimeout(() => this.#check().catch(() => {}), pause);
  }

  /** Asks the gateway. What the role does not allow is an error of the text, because the person can correct it. */
  async #ask(signal: AbortSignal): Promise<Checked> {
    const { subject } = this;
    const options = { body: subject.body(this.parts), type: "application/yaml", signal };
    try {
      return (await request<Checked>("POST", path("check", subject.kind), options)).data;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "forbidden" && mayWrite(subject.kind)) {
        const errors = [{ pointer: "", detail: error.message }];
        return { errors, warnings: [], key: null, resource: null, sensitive: null };
      }
      this.#report(badge(`Not checked: ${error.status ? error.message : "no connection"}`, "warn"));
      if (!error.status || error.status >= 500) this.#checkIn(2000);
      throw error;
    }
  }

  async #check(): Promise<Checked> {
    const { subject } = this;
    // A late response must not mark the lines of a newer text.
    this.#checking?.abort();
    this.#checking = new AbortController();
    const signal = AbortSignal.any([this.#checking.signal, this.view.signal]);
    const data = await this.#ask(signal);
    signal.throwIfAborted();
    const isSensitive = data.resource ? !!data.sensitive && !subject.hasMore?.() : this.#isSensitive;
    if (isSensitive !== this.#isSensitive) {
      this.#isSensitive = isSensitive;
      this.#keep();
    }
    if (subject.key && data.key && data.key !== subject.key) {
      const detail = `this is \`${subject.key}\`, and it cannot be renamed: create \`${data.key}\` as a new resource`;
      data.errors = [{ pointer: "", detail }];
    }
    subject.showFindings([
      ...data.errors.map((finding) => ({ ...finding, tone: "bad" as const })),
      ...data.warnings.map((finding) => ({ ...finding, tone: "warn" as const })),
    ]);
    subject.showChecked?.(data);
    const { length } = data.errors;
    const verdict = length ? badge(length === 1 ? "1 error" : `${length} errors`, "bad") : badge("Valid", "good");
    const opens = data.warnings.some(({ code }) => code);
    this.#report(
      opens ? h("span", { class: "row" }, verdict, badge("Allows unauthenticated access", "warn")) : verdict,
    );
    return data;
  }

  #report(verdict?: HTMLElement): void {
    this.#verdict = verdict;
    const text = `${this.isChanged ? "Unsaved" : ""}${verdict?.textContent ?? ""}`;
    if (text !== this.status.textContent) fill(this.status, this.isChanged && badge("Unsaved"), verdict);
  }
}
