// Builds elements, and brings the document up to date without losing focus, selection or what was typed.
// Text only ever becomes a text node or the value of an attribute.

/** @typedef {Node | string | number | false | undefined | Children} Child */
/** @typedef {Child[]} Children */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Attributes */

const SVG = new Set(["svg", "g", "path", "rect", "text"]);
const EVENTS = ["onclick", "oninput", "onsubmit", "onpointermove", "onpointerleave"];

/**
 * Creates an element. `kind` is a tag with classes, such as `p.muted`.
 * @type {(kind: string, attributes?: Attributes, ...children: Children) => HTMLElement}
 */
export function h(kind, attributes = {}, ...children) {
  const [tag, ...classes] = kind.split(".").filter(Boolean);
  const element = SVG.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  element.classList.add(...classes);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== undefined && value !== false) element.setAttribute(name, value === true ? "" : `${value}`);
  }
  element.append(...nodes(children));
  return /** @type {HTMLElement} */ (element);
}

/**
 * Converts a child to DOM nodes. An absent child becomes empty text, so that its siblings keep their indexes.
 * @type {(child: Child) => Node[]}
 */
function nodes(child) {
  if (Array.isArray(child)) return child.flatMap(nodes);
  return [child instanceof Node ? child : new Text(child === false ? "" : `${child ?? ""}`)];
}

/** @param {Node} node */
const keyOf = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/**
 * Updates the children of `parent` to match `content`. Children are matched by `data-key`, or else by index.
 * @type {(parent: Node, content: Child) => void}
 */
export function update(parent, content) {
  const old = new Map([...parent.childNodes].map((node, at) => [keyOf(node) ?? at, node]));
  const next = nodes(content).map((wanted, at) => {
    const key = keyOf(wanted) ?? at;
    const node = old.get(key);
    if (node?.nodeName !== wanted.nodeName) return wanted;
    old.delete(key);
    if (node instanceof Element && wanted instanceof Element) updateElement(node, wanted);
    else if (node.nodeValue !== wanted.nodeValue) node.nodeValue = wanted.nodeValue;
    return node;
  });
  const kept = new Set(next);
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove();
  let place = parent.firstChild;
  for (const node of next) {
    if (node === place) place = place.nextSibling;
    else parent.insertBefore(node, place);
  }
}

/** @type {(element: Element, wanted: Element) => void} */
function updateElement(element, wanted) {
  for (const name of element.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) element.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (element.getAttribute(name) !== value) element.setAttribute(name, value);
  }
  for (const name of EVENTS) Reflect.set(element, name, Reflect.get(wanted, name));
  update(element, [...wanted.childNodes]);
}
