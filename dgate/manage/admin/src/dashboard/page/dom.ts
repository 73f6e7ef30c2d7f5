// Creates and updates DOM elements. Strings always become text nodes, and the Content Security Policy forbids
// `innerHTML`, so names and log lines cannot inject markup.

export type Child = Node | string | number | false | null | undefined | readonly Child[];

type Listeners = { [K in keyof HTMLElementEventMap as `on${K}`]?: (event: HTMLElementEventMap[K]) => unknown };

/** HTML attributes and event listeners. Attributes set to `false` or `undefined` are omitted. */
export type Attributes = Listeners & { [name: string]: unknown };

/** Creates an HTML element, in hyperscript style. */
export function h<K extends keyof HTMLElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: Child[]
): HTMLElementTagNameMap[K] {
  return build(document.createElement(tag), attributes, children);
}

export function svg<K extends keyof SVGElementTagNameMap>(
  tag: K,
  attributes: Attributes = {},
  ...children: Child[]
): SVGElementTagNameMap[K] {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** Replaces the children of an element. */
export function setChildren(element: Element, ...children: Child[]): void {
  element.replaceChildren(append(document.createDocumentFragment(), children));
}

/**
 * Like `setChildren`, but patches matching nodes in place to preserve focus, selection and scroll position. Reused
 * elements keep their old listeners, so set `data-key` if the listeners depend on the data.
 */
export function patchChildren(element: Element, ...children: Child[]): void {
  patchNode(element, append(document.createDocumentFragment(), children));
}

function patchNode(old: Node, fresh: Node): void {
  const nodes = [...fresh.childNodes];
  for (const [index, node] of nodes.entries()) {
    const existing = old.childNodes[index];
    if (!existing) {
      old.appendChild(node);
    } else if (existing instanceof Text && node instanceof Text) {
      if (existing.data !== node.data) existing.data = node.data;
    } else if (existing instanceof Element && node instanceof Element && reuseKey(existing) === reuseKey(node)) {
      for (const name of existing.getAttributeNames()) if (!node.hasAttribute(name)) existing.removeAttribute(name);
      for (const { name, value } of node.attributes) {
        if (existing.getAttribute(name) !== value) existing.setAttribute(name, value);
      }
      patchNode(existing, node);
    } else {
      existing.replaceWith(node);
    }
  }
  while (old.childNodes.length > nodes.length) old.lastChild?.remove();
}

const reuseKey = (element: Element) => `${element.tagName} ${element.getAttribute("data-key")}`;

function build<E extends Element>(element: E, attributes: Attributes, children: Child[]): E {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === undefined || value === null) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value as EventListener);
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  return append(element, children);
}

function append<P extends ParentNode>(parent: P, children: readonly Child[]): P {
  for (const child of children) {
    if (Array.isArray(child)) append(parent, child);
    else if (child instanceof Node) parent.append(child);
    else if (child || child === 0) parent.append(String(child));
  }
  return parent;
}
