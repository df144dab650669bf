// Creates and updates elements. Text from the cluster becomes text nodes, and is never parsed as HTML.

const FOCUSABLE = "a[href]:not([tabindex='-1']), button:not([tabindex='-1']), input, select, summary";
const HANDLERS = ["onclick", "oninput", "onchange"];

export const byId = (id) => document.getElementById(id);
const present = (children) => children.flat(Infinity).filter((child) => child != null && child !== false);

// `key` identifies an element among its siblings from one update to the next. A `frozen` element is not
// updated for as long as its key stays the same.
export function make(tag, options = {}, ...children) {
  const element = document.createElement(tag);
  element.append(...present(children));
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === false) continue;
    if (["key", "frozen", "value", "checked", ...HANDLERS].includes(name)) element[name] = value;
    else if (name === "width") element.style.width = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  return element;
}

// Changes `parent` to have these children, and keeps the existing elements where it can. The focus, the
// selected text, scroll positions and open <details> therefore survive an update.
export function update(parent, ...children) {
  const focused = document.activeElement;
  const hadFocus = focused !== parent && parent.contains(focused);
  const position = hadFocus ? [...parent.querySelectorAll(FOCUSABLE)].indexOf(focused) : -1;
  updateChildren(parent, present(children).map((child) => (child instanceof Node ? child : new Text(child))));
  if (!hadFocus || document.activeElement === focused) return;
  // An element loses the focus when it moves. If it is gone, the focus goes to the one in its place.
  const candidates = parent.querySelectorAll(FOCUSABLE);
  const next = focused.isConnected ? focused : candidates[Math.min(position, candidates.length - 1)];
  (next ?? parent).focus({ preventScroll: true });
}

const identity = (node) => `${node.nodeName} ${node.key ?? ""}`;

function updateChildren(parent, wanted) {
  const unused = Map.groupBy([...parent.childNodes].reverse(), identity);
  const children = wanted.map((node) => {
    const existing = unused.get(identity(node))?.pop();
    if (existing) updateNode(existing, node);
    return existing ?? node;
  });
  for (const nodes of unused.values()) for (const node of nodes) node.remove();
  let next = parent.firstChild;
  for (const child of children) {
    if (child === next) next = next.nextSibling;
    else parent.insertBefore(child, next);
  }
}

function updateNode(node, wanted) {
  if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  if (wanted.frozen) return;
  for (const name of new Set([...node.getAttributeNames(), ...wanted.getAttributeNames()])) {
    const value = wanted.getAttribute(name);
    if (name === "open" || value === node.getAttribute(name)) continue;
    if (value === null) node.removeAttribute(name);
    else if (name === "style") node.style.cssText = value; // The content security policy forbids the attribute.
    else node.setAttribute(name, value);
  }
  for (const name of HANDLERS) if (node[name] !== wanted[name]) node[name] = wanted[name];
  const { value, checked } = wanted;
  updateChildren(node, [...wanted.childNodes]);
  if (node.matches("input, select") && node.value !== value) node.value = value;
  if (node.matches("input")) node.checked = checked;
}
