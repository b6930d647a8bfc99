// A minimal virtual DOM: `h` describes elements, and `patch` updates the document to match. Elements that are reused
// keep their focus, selection and scroll position. A string always becomes a text node: nothing here parses HTML.

const SVG = "http://www.w3.org/2000/svg";
const PROPERTIES = new Set(["value", "checked"]);
const described = new WeakMap();

/**
 * Describes an element. For example, `h("td.number", {title}, "7")` is a `td` with a class, an attribute and a child.
 *
 * Some properties are special: `key` identifies the element among its siblings, `mounted` is called once it has been
 * created, `on…` are event handlers, and `--…` are CSS variables.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const properties = isProperties(children[0]) ? { ...children.shift() } : {};
  properties.class = [...classes, properties.class].filter(Boolean).join(" ") || null;
  return new Description(tag || "div", properties, children);
}

class Description {
  constructor(tag, { key, mounted, ...properties }, children) {
    Object.assign(this, { tag, key, mounted, properties, children: children.flat(Infinity) });
  }
}

function isProperties(value) {
  return value?.constructor === Object;
}

/**
 * Updates the child nodes of `parent` to match the descriptions in `children`. `null`, `undefined`, `false` and ""
 * render nothing, but occupy a position, so that later siblings keep their identity.
 */
export function patch(parent, children) {
  const old = new Map([...parent.childNodes].map((node) => [described.get(node)?.identity ?? node, node]));
  const wanted = [];
  children.forEach((child, place) => {
    if (child === null || child === undefined || child === false || child === "") return;
    const identity = `${child.tag ?? ""} ${child.key === undefined ? place : `=${child.key}`}`;
    wanted.push([old.get(identity) ?? create(parent, child), child, identity]);
    old.delete(identity);
  });
  for (const node of old.values()) node.remove();
  let next = parent.firstChild;
  for (const [node, child, identity] of wanted) {
    // Moving an element would make it lose the focus. So leave the focused one in place, and move its siblings around
    // it.
    if (node !== next && node.contains(document.activeElement)) next = node;
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, child, identity);
  }
}

function create(parent, child) {
  if (!child.tag) return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

function update(node, child, identity) {
  const before = described.get(node)?.child;
  if (before === child) return;
  described.set(node, { child, identity });
  if (!child.tag) {
    node.data = String(child);
    return;
  }
  for (const name of Object.keys({ ...before?.properties, ...child.properties })) {
    if (child.properties[name] !== before?.properties[name]) set(node, name, child.properties[name]);
  }
  patch(node, child.children);
  if (!before && child.mounted) queueMicrotask(() => child.mounted(node));
}

function set(element, name, value) {
  if (name.startsWith("on")) {
    element[name] = typeof value === "function" ? value : null;
  } else if (name.startsWith("--")) {
    element.style.setProperty(name, value);
  } else if (PROPERTIES.has(name)) {
    // Assign only if the value differs, because assigning the same text again would move the cursor.
    if (element[name] !== value) element[name] = value;
  } else if (value === null || value === undefined || (value === false && !name.startsWith("aria-"))) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value === true && !name.startsWith("aria-") ? "" : value);
  }
}
