// An unsaved edit of one resource. It is kept in session storage until it is saved or discarded, and the gateway
// validates it as the user types.

import { ApiError, mayWrite, path, request } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import type { View } from "../router.ts";
import { badge } from "../ui.ts";
import type { Diagnostic } from "./code.ts";
import { draftStorageKey, loadFromSession, type Resource, type Stored, saveToSession } from "./stored.ts";

/** A draft's named text buffers, such as a module's source and settings. */
export type Buffers = Record<string, string>;

export interface Position {
  line: number;
  column: number;
}

/** A validation error or warning. `position` is in the YAML, and `source_position` is in a module's source. */
export interface Finding {
  pointer: string;
  detail: string;
  position?: Position | null;
  source_position?: Position | null;
  /** Set only for warnings about unauthenticated access. */
  code?: string;
}

export interface OrderedPlugin {
  name: string;
  origin: string;
  /** The position in the `plugins` list of the origin. */
  index: number;
  runs: boolean;
  /** Why the entry does not run, or why its request handler is skipped or runs late. */
  note?: string;
  moved?: string;
}

export interface CheckResult {
  errors: Finding[];
  warnings: Finding[];
  key: string | null;
  resource: Resource | null;
  sensitive: string | null;
  /** The parsed YAML, including invalid fields. Present if the request set `parsed`. */
  parsed?: unknown;
  /** The plugins of a valid route, in the order in which they run. */
  plugins?: OrderedPlugin[];
  /** The entries of a valid route's `modules`. */
  modules?: OrderedPlugin[];
  /** The plugin that responds in place of a valid route's service. */
  responder?: string;
  /** The JSON Schema of `config`, for a valid module that can run as a plugin. */
  config_schema?: object;
}

/** The resource being edited, and the callbacks that connect the draft to its view. */
export interface DraftTarget {
  kind: string;
  /** Absent for a new resource, which starts with `template`. */
  key?: string;
  stored?: Stored;
  template?: Buffers;
  /** Distinguishes drafts of new resources that use different templates. */
  templateName?: string;
  fromFile?: boolean;
  /** Converts a resource to the text buffers that the user edits. */
  toBuffers(resource: Resource): Buffers;
  /** Builds the YAML request body. */
  body(parts: Buffers): string;
  /** Whether the view has input that is not in the buffers. */
  hasExtraInput?(): boolean;
  /** Whether the buffers appear to contain a sensitive field, before the gateway has validated them. */
  hasSensitive?(parts: Buffers): boolean;
  /** Whether the buffers reflect all user input. If not, the view highlights what is missing. */
  isComplete?(): boolean;
  showBuffers(parts: Buffers): void;
  showChecked?(checked: CheckResult): void;
  showFindings(findings: (Finding & Pick<Diagnostic, "tone">)[]): void;
  focusError(error: Finding): void;
}

/** The version that a draft is based on. It has no ETag if the resource did not exist. */
interface BaseVersion {
  /** The contents of the text buffers. */
  parts: Buffers;
  etag?: string;
}

/** The delay between the last keystroke and validation. */
const DEBOUNCE_MS = 300;

export const sameBuffers = (a: Buffers, b: Buffers) => Object.keys(a).every((name) => a[name] === b[name]);

export class Draft {
  readonly subject: DraftTarget;
  readonly view: View;
  /** Shows whether the draft is unsaved and whether it is valid. */
  readonly status = h("span", { class: "row verdict", role: "status" });
  base: BaseVersion;
  /** The contents of the text buffers. */
  parts: Buffers;
  readonly #storageKey: string;
  #isPersisted = true;
  /**
   * Whether the draft contains a credential or private key. It is then not persisted, because browsers write session
   * storage to disk.
   */
  #isSensitive = false;
  #timer = 0;
  #checkController?: AbortController;
  #resultBadge?: HTMLElement;

  constructor(view: View, subject: DraftTarget) {
    this.view = view;
    this.subject = subject;
    this.#storageKey = draftStorageKey(subject.kind, subject.key ?? subject.templateName);
    const { stored, template = {} } = subject;
    const saved = loadFromSession<{ base: BaseVersion; parts: Buffers }>(this.#storageKey);
    this.base = saved?.base ?? { parts: stored ? subject.toBuffers(stored.resource) : template, etag: stored?.etag };
    this.parts = saved?.parts ?? { ...this.base.parts };
    // Persisted drafts survive navigation, so prompt only if input would be lost.
    view.guard(() => (this.isChanged && !this.#isPersisted) || !!subject.hasExtraInput?.());
    addEventListener("beforeunload", (event) => this.isChanged && event.preventDefault(), { signal: view.signal });
    view.signal.addEventListener("abort", () => clearTimeout(this.#timer));
  }

  get isChanged(): boolean {
    return !sameBuffers(this.parts, this.base.parts) || !!this.subject.hasExtraInput?.();
  }

  /** Whether the draft must stay out of session storage. Its base is checked too, because both are stored together. */
  get isSensitive(): boolean {
    return this.#isSensitive || [this.parts, this.base.parts].some((parts) => this.subject.hasSensitive?.(parts));
  }

  /** Shows the buffers, and checks them. */
  start(): void {
    this.subject.showBuffers(this.parts);
    this.edit({}, 0);
  }

  edit(parts: Buffers, delay = DEBOUNCE_MS): void {
    Object.assign(this.parts, parts);
    this.#persist();
    this.#renderStatus(this.#resultBadge);
    this.#checkController?.abort();
    this.#scheduleCheck(delay);
  }

  /** Discards the draft and stops validation. */
  discard(): void {
    this.base = { parts: this.parts };
    this.subject.hasExtraInput = undefined;
    clearTimeout(this.#timer);
    saveToSession(this.#storageKey, undefined);
  }

  /** Validates the draft and returns the result. If it is invalid, focuses the first error and returns `undefined`. */
  async validate(): Promise<(CheckResult & { key: string; resource: Resource; body: string }) | undefined> {
    if (this.subject.isComplete?.() === false) return;
    clearTimeout(this.#timer);
    const body = this.subject.body(this.parts);
    const checked = await this.#check();
    const { errors, key, resource } = checked;
    if (errors[0]) this.subject.focusError(errors[0]);
    else if (key && resource) return { ...checked, key, resource, body };
  }

  #persist(): void {
    const { isSensitive } = this;
    const shouldPersist = !isSensitive && !sameBuffers(this.parts, this.base.parts);
    const edit = shouldPersist ? { base: this.base, parts: this.parts } : undefined;
    this.#isPersisted = saveToSession(this.#storageKey, edit) && !isSensitive;
  }

  #scheduleCheck(delay: number): void {
    clearTimeout(this.#timer);
    // The status already shows why a check has failed.
    this.#timer = setTimeout(() => this.#check().catch(() => {}), delay);
  }

  /**
   * Requests validation. A permission error is reported as a validation error, because the user can fix it by editing
   * the draft.
   */
  async #requestCheck(signal: AbortSignal): Promise<CheckResult> {
    const { subject } = this;
    const options = { body: subject.body(this.parts), type: "application/yaml", signal };
    try {
      return (await request<CheckResult>("POST", path("check", subject.kind), options)).data;
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.code === "forbidden" && mayWrite(subject.kind)) {
        const errors = [{ pointer: "", detail: error.message }];
        return { errors, warnings: [], key: null, resource: null, sensitive: null };
      }
      this.#renderStatus(badge(`Not checked: ${error.status ? error.message : "no connection"}`, "warn"));
      if (!error.status || error.status >= 500) this.#scheduleCheck(2000);
      throw error;
    }
  }

  async #check(): Promise<CheckResult> {
    const { subject } = this;
    // Abort the previous request, so that a stale response cannot annotate newer content.
    this.#checkController?.abort();
    this.#checkController = new AbortController();
    const signal = AbortSignal.any([this.#checkController.signal, this.view.signal]);
    const data = await this.#requestCheck(signal);
    signal.throwIfAborted();
    const isSensitive = data.resource ? !!data.sensitive && !subject.hasExtraInput?.() : this.#isSensitive;
    if (isSensitive !== this.#isSensitive) {
      this.#isSensitive = isSensitive;
      this.#persist();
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
    const resultBadge = length ? badge(length === 1 ? "1 error" : `${length} errors`, "bad") : badge("Valid", "good");
    const warningCount = data.warnings.length;
    let warningText = warningCount === 1 ? "1 warning" : `${warningCount} warnings`;
    if (data.warnings.some(({ code }) => code)) warningText = "Allows unauthenticated access";
    this.#renderStatus(
      warningCount ? h("span", { class: "row" }, resultBadge, badge(warningText, "warn")) : resultBadge,
    );
    return data;
  }

  #renderStatus(resultBadge?: HTMLElement): void {
    this.#resultBadge = resultBadge;
    const text = `${this.isChanged ? "Unsaved" : ""}${resultBadge?.textContent ?? ""}`;
    if (text !== this.status.textContent) setChildren(this.status, this.isChanged && badge("Unsaved"), resultBadge);
  }
}
