// Switches the resource editor between form and YAML modes. The draft is stored as YAML, which is regenerated only when
// the user edits the form.

import { isAbort, path, request } from "../api.ts";
import { fill, h } from "../dom.ts";
import type { CheckResult } from "../editor/draft.ts";
import { isRounded, yamlOf } from "../editor/stored.ts";
import type { View } from "../router.ts";
import { button, problem } from "../ui.ts";
import { Form, type Options } from "./form.ts";
import { type Fields, isObject } from "./schema.ts";

const COMMENTS = "A change in the form removes the comments of the YAML. The gateway does not store them either.";

export class EditorModes {
  readonly form: Form;
  readonly switch: HTMLElement;
  readonly notice = h("div");
  readonly #view: View;
  readonly #kind: string;
  readonly #yaml: HTMLElement;
  readonly #toForm = button("Form", () => this.#openForm());
  readonly #toYaml = button("YAML", () => this.isComplete() && this.#choose(false));
  #isForm: boolean;
  #text = "";
  /** The YAML that the form currently reflects. */
  #textOfForm?: string;

  /** `yaml` is the YAML editor's element. `onchange` receives the new YAML after each form edit. */
  constructor(view: View, yaml: HTMLElement, options: Omit<Options, "oninput">, onchange: (text: string) => void) {
    this.#view = view;
    this.#kind = options.kind;
    this.#yaml = yaml;
    const oninput = (values: Fields) => {
      this.#text = yamlOf(values);
      this.#textOfForm = this.#text;
      fill(this.notice);
      onchange(this.#text);
    };
    this.form = new Form({ ...options, oninput });
    this.switch = h("div", { class: "kinds", role: "group", "aria-label": "View" }, this.#toForm, this.#toYaml);
    this.#isForm = view.query.get("view") !== "yaml";
    this.#choose(this.#isForm);
  }

  get isForm(): boolean {
    return this.#isForm;
  }

  isComplete(): boolean {
    return !this.#isForm || this.form.isComplete();
  }

  /** Sets the YAML from outside the form. Pass `values` if it is already parsed. */
  setText(text: string, values?: Fields): void {
    this.#text = text;
    if (!this.#isForm) return;
    if (values) this.#fill(values);
    else void this.#openForm();
  }

  #fill(values: Fields): void {
    this.#textOfForm = this.#text;
    this.form.show(values);
  }

  #choose(isForm: boolean): void {
    this.#isForm = isForm;
    this.form.element.hidden = !isForm;
    this.#yaml.hidden = isForm;
    this.#toForm.ariaPressed = String(isForm);
    this.#toYaml.ariaPressed = String(!isForm);
    fill(this.notice);
    // Leave the URL unchanged in the default mode, because finishing an edit navigates to another URL.
    if (!isForm || this.#view.query.has("view")) this.#view.setQuery({ view: isForm ? "" : "yaml" });
  }

  async #openForm(): Promise<void> {
    // Disable the form while parsing, because editing its stale values would overwrite the new YAML.
    this.form.element.inert = true;
    try {
      while (this.#textOfForm !== this.#text) {
        const text = this.#text;
        const values = await this.#parse(text);
        if (text === this.#text) this.#fill(values);
      }
      this.#choose(true);
      if (/^\s*#|^[^"'\n]* #/m.test(this.#text)) fill(this.notice, h("p", { class: "notice" }, COMMENTS));
    } catch (error) {
      if (isAbort(error)) return;
      this.#choose(false);
      fill(this.notice, problem(error));
    }
    this.form.element.inert = false;
  }

  async #parse(body: string): Promise<Fields> {
    const options = { body, type: "application/yaml", query: { parsed: true }, signal: this.#view.signal };
    const { parsed, errors } = (await request<CheckResult>("POST", path("check", this.#kind), options)).data;
    if (!isObject(parsed)) throw new Error(`the form cannot show this YAML, so correct it here: ${errors[0]?.detail}`);
    if (isRounded(parsed)) throw new Error("the form would round a large integer, so edit this resource as YAML");
    return parsed;
  }
}
