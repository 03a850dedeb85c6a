// Builds elements. Strings always become text nodes, so names and log text cannot inject markup.

/** @typedef {Node | string | null | undefined | false} Child */

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {string} className
 * @param {Child[]} children
 */
export function element(tag, className, ...children) {
  const created = document.createElement(tag);
  if (className) created.className = className;
  created.append(...present(children));
  return created;
}

/** @param {Child[]} children */
function present(children) {
  return children.flatMap((child) => (child ? [child] : []));
}

/** @param {string} id */
export function byId(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element #${id}`);
  return found;
}

/** @param {string} id */
export function inputById(id) {
  return /** @type {HTMLInputElement} */ (byId(id));
}

/**
 * Replaces the content of an element only if it differs, which preserves a text selection.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const next = [...element("div", "", ...children).childNodes];
  const now = parent.childNodes;
  if (next.length !== now.length || next.some((child, index) => !child.isEqualNode(now[index]))) {
    parent.replaceChildren(...next);
  }
}

/**
 * @param {string[]} headings
 * @param {Child[][]} rows
 */
export function table(headings, rows) {
  const head = element("tr", "", ...headings.map((heading) => element("th", "", heading)));
  const body = rows.map((cells) => element("tr", "", ...cells.map((cell) => element("td", "", cell))));
  return element("table", "", element("thead", "", head), element("tbody", "", ...body));
}

/**
 * Fills a group with buttons for periods, of which one is pressed.
 * @param {string} id
 * @param {Record<string, number>} periods The length of each period by its label.
 * @param {number} initial
 * @param {(spanMs: number) => void} choose
 */
export function periodButtons(id, periods, initial, choose) {
  const buttons = Object.entries(periods).map(([label, spanMs]) => {
    const button = element("button", "", label);
    button.setAttribute("aria-pressed", String(spanMs === initial));
    button.addEventListener("click", () => {
      for (const other of buttons) other.setAttribute("aria-pressed", String(other === button));
      choose(spanMs);
    });
    return button;
  });
  byId(id).append(...buttons);
}

/**
 * Shows a notice at the top of a panel, or hides it if the text is empty.
 * @param {string} id
 * @param {string} text
 */
export function setNotice(id, text) {
  const notice = /** @type {HTMLElement} */ (byId(id).querySelector(".notice"));
  notice.hidden = !text;
  fill(notice, text);
}
