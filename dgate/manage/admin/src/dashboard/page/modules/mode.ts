// Test run controls for choosing whether a module runs as a plugin, and for editing its plugin configuration.

import { ApiError } from "../api.ts";
import { h, setChildren } from "../dom.ts";
import type { CheckResult } from "../editor/draft.ts";
import { configFields } from "../forms/plugins.ts";
import type { Schema } from "../forms/schema.ts";
import { type Binding, showFindings } from "../forms/slot.ts";
import { field, select } from "../ui.ts";

const MODES = [
  ["", "Automatic"],
  ["plugin", "Plugin: with authenticate and ctx.config"],
  ["module", "Route module"],
] as const;

const HELP = "Leave the form empty to use the configuration on the matching route, or the defaults.";

export class TestRunMode {
  readonly #mode = select(MODES, "", () => this.#updateVisibility());
  readonly #fields = h("div", { class: "form trial" });
  readonly #section = h(
    "details",
    { open: true, hidden: true },
    h("summary", {}, "Plugin configuration"),
    h("div", { class: "stack" }, h("p", { class: "help" }, HELP), this.#fields),
  );
  readonly element = h("div", { class: "stack" }, field("Run as", this.#mode), this.#section);
  #schema: Schema = {};
  /** Never written to the tab's storage, because it may contain credentials. */
  #config: unknown;

  /** The fields to add to the test run request. */
  get options(): { mode?: string; config?: unknown } {
    // Clearing a required field leaves an empty string.
    const isUnset = this.#section.hidden || Object.values(this.#config ?? {}).every((value) => value === "");
    return { mode: this.#mode.value || undefined, config: isUnset ? undefined : this.#config };
  }

  /** Rebuilds the form when the draft's schema changes. The old form remains while the source has errors. */
  showChecked({ config_schema: schema }: CheckResult): void {
    if (!schema || JSON.stringify(schema) === JSON.stringify(this.#schema)) return;
    this.#schema = schema;
    const binding: Binding = {
      context: { root: schema, fixed: [], names: async () => [] },
      name: "config",
      isRequired: true,
      pointer: () => "/config",
      label: () => "config",
      get: () => this.#config,
      set: (config) => {
        this.#config = config;
      },
    };
    setChildren(this.#fields, configFields(binding, schema));
    this.#updateVisibility();
  }

  /** Marks the fields that the gateway has rejected. Without an error, it clears the marks. */
  mark(error?: unknown): void {
    const errors = (error instanceof ApiError && error.problem.errors) || [];
    showFindings(
      this.#fields,
      errors.map((finding) => ({ ...finding, tone: "bad" })),
    );
  }

  #updateVisibility(): void {
    const mode = this.#mode.value;
    const describesFields = Object.keys(this.#schema).some((keyword) => keyword !== "type");
    this.#section.hidden = mode ? mode !== "plugin" : !describesFields;
  }
}
