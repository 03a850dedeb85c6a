// Tests the manual's site from file://, at a desktop's and a phone's width. `scripts/site --test` runs it.
// Arguments: the browser's path and the site's directory.

const assert = require("node:assert/strict");
const { readdirSync } = require("node:fs");
const { pathToFileURL } = require("node:url");
const { chromium } = require("playwright-core");

const [executablePath, site] = process.argv.slice(2);
const base = `${pathToFileURL(site)}/`;
const [DESKTOP, PHONE] = [1360, 360];
/** The page that each query must find among its first three results. */
const SEARCHES = {
  "replace a dead host": "handbook/dead-host.html",
  "database space exceeded": "handbook/full-database.html",
  restore: "handbook/restore.html",
  "restore snapshot": "handbook/restore.html",
  "add node": "handbook/nodes.html",
  "remove node": "handbook/nodes.html",
  "fit-disk": "spec.html",
};
/** Pages with images, wide tables or long words. At a phone's width, the handbook is checked too. */
const WIDE_PAGES = [
  "index.html",
  "spec.html",
  "monitoring/metrics.html",
  "operations/problems.html",
  "project/overview.html",
];

/** @typedef {import("playwright-core").Page} Page */

/** @param {Page} page @param {string} name */
async function checkLayout(page, name) {
  const width = page.viewportSize()?.width;
  if (process.env.SCREENSHOTS) {
    await page.screenshot({ path: `${process.env.SCREENSHOTS}/${width}-${name.replace(/\W/g, "-")}.png` });
  }
  const overflowing = await page
    .locator("html, body, #mdbook-content, main, #mdbook-searchresults")
    .evaluateAll((all) => all.filter((it) => it.scrollWidth > it.clientWidth + 1).map((it) => it.tagName));
  assert.deepEqual(overflowing, [], `${name} overflows at ${width} px`);
}

/** @param {Page} page @param {string} query @param {string} wanted */
async function checkSearch(page, query, wanted) {
  await page.click("#mdbook-search-toggle");
  await page.fill("#mdbook-searchbar", query);
  // The search starts when a key is released.
  await page.press("#mdbook-searchbar", "End");
  await page.locator("#mdbook-searchresults-header", { hasText: `'${query}'` }).waitFor();
  await checkLayout(page, query);
  const results = page.locator("#mdbook-searchresults a");
  const links = await results.evaluateAll((all) => all.slice(0, 3).map((it) => it.getAttribute("href")));
  const rank = links.findIndex((link) => link?.includes(wanted));
  assert.notEqual(rank, -1, `"${query}" finds ${links.join(", ")}, but not ${wanted}`);
  await results.nth(rank).click();
  await page.waitForURL((url) => url.href.startsWith(base + wanted));
  console.log(`ok: "${query}" finds ${wanted} as result ${rank + 1} at ${page.viewportSize()?.width} px`);
}

async function main() {
  const handbook = readdirSync(`${site}/handbook`).filter((name) => name.endsWith(".html"));
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  /** @type {string[]} */
  const faults = [];
  try {
    for (const width of [DESKTOP, PHONE]) {
      const page = await browser.newPage({ viewport: { width, height: 900 }, offline: true });
      page.setDefaultTimeout(120_000);
      page.on("pageerror", (error) => faults.push(String(error)));
      page.on("request", (it) => it.url().startsWith(base) || faults.push(`requested ${it.url()}`));
      const further = width === PHONE ? handbook.map((it) => `handbook/${it}`) : [];
      for (const name of [...further, ...WIDE_PAGES]) {
        await page.goto(base + name);
        await checkLayout(page, name);
      }
      for (const [query, wanted] of Object.entries(SEARCHES)) await checkSearch(page, query, wanted);
    }
  } finally {
    await browser.close();
  }
  assert.deepEqual(faults, []);
}

main();
