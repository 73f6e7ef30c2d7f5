// A code editor made of a transparent `textarea` over a syntax-highlighted copy of its text. This preserves the
// browser's native selection, undo, input methods and screen reader support.

import { h, setChildren } from "../dom.ts";
import { withInlineCode } from "../ui.ts";
import { type Language, renderTokens, tokenize } from "./highlight.ts";

/** An error or warning, with an optional 1-based position. */
export interface Diagnostic {
  tone: "bad" | "warn";
  text: string;
  line?: number;
  column?: number;
}

export interface Options {
  label: string;
  language: Language;
  readOnly?: boolean;
  oninput?: (text: string) => void;
}

/** Longer sources are usually bundled code, and are not highlighted. */
const MAX_HIGHLIGHT_LENGTH = 100_000;
/** The line height in pixels. It must match editor.css. */
const LINE_HEIGHT = 20;

let editorCount = 0;

export class Editor {
  readonly element: HTMLElement;
  readonly input: HTMLTextAreaElement;
  readonly #options: Options;
  readonly #lineNumbers = h("pre", { class: "numbers", "aria-hidden": "true" });
  readonly #highlightedText = h("pre", { class: "copy", "aria-hidden": "true" });
  readonly #lineHighlights = h("div", { class: "bands", "aria-hidden": "true" });
  readonly #diagnosticList = h("ul", { class: "marks" });
  readonly #cursorPosition = h("span");
  readonly #scrollContainer: HTMLElement;
  /**
   * The serialized tokens of each rendered line, used to detect changed lines. Entries are empty if highlighting is
   * off.
   */
  #renderedLines: string[] = [];
  /** Whether Tab indents instead of moving focus. Clicking or typing enables it, and Escape disables it. */
  #tabIndents = false;

  constructor(options: Options) {
    this.#options = options;
    const hint = h("span", { id: `editor-${++editorCount}` }, !options.readOnly && "Esc, then Tab leaves the editor");
    this.input = h("textarea", {
      "aria-label": options.label,
      "aria-describedby": hint.id,
      readonly: options.readOnly,
      wrap: "off",
      spellcheck: "false",
      autocapitalize: "off",
      autocomplete: "off",
      autocorrect: "off",
      oninput: () => {
        this.#tabIndents = true;
        this.#draw();
        options.oninput?.(this.input.value);
      },
      onkeydown: (event) => this.#onKeyDown(event),
      onpointerdown: () => (this.#tabIndents = true),
      onblur: () => (this.#tabIndents = false),
      onselectionchange: () => this.#updateCursor(),
    });
    const layers = h("div", { class: "sheet" }, this.#lineHighlights, this.#highlightedText, this.input);
    this.#scrollContainer = h("div", { class: "frame" }, h("div", {}, this.#lineNumbers, layers));
    const diagnostics = h("div", { role: "status" }, this.#diagnosticList);
    this.element = h(
      "div",
      { class: "editor" },
      this.#scrollContainer,
      diagnostics,
      h("footer", {}, hint, this.#cursorPosition),
    );
  }

  set text(text: string) {
    if (text === this.input.value && this.#renderedLines.length) return;
    this.input.value = text;
    this.input.setSelectionRange(0, 0);
    this.#draw();
  }

  /** Shows errors and warnings at their lines, and in a list below the text. */
  mark(diagnostics: Diagnostic[]): void {
    const lines = this.input.value.split("\n");
    const firstPerLine = diagnostics.filter(
      (mark, at) => mark.line && diagnostics.findIndex(({ line }) => line === mark.line) === at,
    );
    const renderLineHighlight = ({ tone, text, line = 1, column = 1 }: Diagnostic) => {
      const row = Math.min(line, lines.length) - 1;
      const letters = [...(lines[row] ?? "").slice(0, 1000)];
      const [, word, rest] = /^([\w$]+|.?)(.*)/s.exec(letters.slice(column - 1).join("")) ?? [];
      const underline = h("span", {}, letters.slice(0, column - 1).join(""), h("u", {}, word), rest);
      const element = h("div", { class: tone, "data-line": row + 1 }, underline, h("em", {}, text.replaceAll("`", "")));
      element.style.top = `${row * LINE_HEIGHT}px`;
      return element;
    };
    setChildren(this.#lineHighlights, firstPerLine.map(renderLineHighlight));
    const item = ({ tone, text, line, column }: Diagnostic) =>
      h(
        "li",
        { class: tone },
        line && h("button", { type: "button", onclick: () => this.goTo(line, column) }, `Line ${line}`),
        h("span", {}, h("span", { class: "unseen" }, tone === "bad" ? "Error: " : "Warning: "), withInlineCode(text)),
      );
    const list = h("ul", {}, diagnostics.map(item));
    // Update the live region only if it changed, because a screen reader announces every update.
    if (list.textContent !== this.#diagnosticList.textContent) setChildren(this.#diagnosticList, [...list.children]);
    this.input.ariaInvalid = diagnostics.some(({ tone }) => tone === "bad") ? "true" : null;
  }

  goTo(line: number, column = 1): void {
    const lines = this.input.value.split("\n").slice(0, Math.max(line, 1));
    // The gateway counts columns in code points, but string offsets are in UTF-16 code units.
    const left = [...(lines.pop() ?? "")].slice(0, column - 1).join("");
    const offset = [...lines, left].join("\n").length;
    this.input.setSelectionRange(offset, offset);
    this.input.focus({ preventScroll: true });
    this.#scrollContainer.scrollTop = lines.length * LINE_HEIGHT - this.#scrollContainer.clientHeight / 2;
    this.#scrollContainer.scrollIntoView({ block: "nearest" });
  }

  /** Updates the highlighted copy, replacing only the lines between the unchanged prefix and suffix. */
  #draw(): void {
    const text = this.input.value;
    const count = text.split("\n").length;
    if (count !== this.#renderedLines.length)
      setChildren(this.#lineNumbers, Array.from({ length: count }, (_, at) => at + 1).join("\n"));
    if (text.length > MAX_HIGHLIGHT_LENGTH) {
      setChildren(this.#highlightedText, h("div", {}, `${text}\n`));
      this.#renderedLines = Array(count).fill("");
    } else {
      if (this.#renderedLines[0] === "") setChildren(this.#highlightedText);
      const old = this.#renderedLines[0] === "" ? [] : this.#renderedLines;
      const lines = tokenize(text, this.#options.language);
      const fresh = lines.map((tokens) => JSON.stringify(tokens));
      const shorter = Math.min(old.length, fresh.length);
      let start = 0;
      let end = 0;
      while (start < shorter && old[start] === fresh[start]) start++;
      while (end < shorter - start && old.at(-1 - end) === fresh.at(-1 - end)) end++;
      for (let staleRows = old.length - start - end; staleRows > 0; staleRows--)
        this.#highlightedText.children[start]?.remove();
      const rows = document.createDocumentFragment();
      for (const tokens of lines.slice(start, count - end)) rows.append(h("div", {}, renderTokens(tokens)));
      this.#highlightedText.insertBefore(rows, this.#highlightedText.children[start] ?? null);
      this.#renderedLines = fresh;
    }
    // The browser scrolled the textarea before the highlighted copy grew, so transfer that offset to the frame.
    this.#scrollContainer.scrollBy(this.input.scrollLeft, this.input.scrollTop);
    this.input.scrollTo(0, 0);
  }

  #updateCursor(): void {
    const before = this.input.value.slice(0, this.input.selectionStart).split("\n");
    setChildren(this.#cursorPosition, `Ln ${before.length}, Col ${(before.at(-1)?.length ?? 0) + 1}`);
  }

  /** Handles automatic indentation on Enter and `}`, and indents or outdents on Tab. */
  #onKeyDown(event: KeyboardEvent): void {
    if (event.key === "Escape") this.#tabIndents = false;
    if (this.#options.readOnly || event.isComposing || event.ctrlKey || event.metaKey || event.altKey) return;
    const { value, selectionStart: from, selectionEnd: to } = this.input;
    const start = from && value.lastIndexOf("\n", from - 1) + 1;
    if (event.key === "Enter") {
      const line = value.slice(start, from);
      const blockOpener = this.#options.language === "yaml" ? /[:|]$|^\s*- \S+: / : /[{[(]$/;
      this.#insert(`\n${/^[ \t]*/.exec(line)?.[0]}${blockOpener.test(line) ? "  " : ""}`);
    } else if (event.key === "}" && from === to && /^ {2,}$/.test(value.slice(start, from))) {
      this.input.setSelectionRange(from - 2, from);
      this.#insert("}");
    } else if (event.key !== "Tab" || !this.#tabIndents) {
      return;
    } else if (from === to && !event.shiftKey) {
      this.#insert("  ");
    } else {
      const end = `${value}\n`.indexOf("\n", Math.max(to - 1, from));
      const lines = value.slice(start, end);
      const reindented = event.shiftKey ? lines.replace(/^( {1,2}|\t)/gm, "") : lines.replace(/^(?=.)/gm, "  ");
      if (reindented !== lines) {
        this.input.setSelectionRange(start, end);
        this.#insert(reindented);
        const cursor = Math.max(start, from + reindented.length - lines.length);
        this.input.setSelectionRange(from === to ? cursor : start, from === to ? cursor : start + reindented.length);
      }
    }
    event.preventDefault();
  }

  /** Inserts text with `execCommand`, the only method that preserves the browser's undo history. */
  #insert(text: string): void {
    document.execCommand("insertText", false, text);
  }
}
