// Drives Chromium for tests/it/manager/dashboard. Arguments: the browser's path and the page's URL.
// Reads one command per line as a JSON array, and prints {"value": ...} or {"error": ...} for each.

const { createInterface } = require("node:readline");
const { chromium } = require("playwright-core");

async function main() {
  const [executablePath, url] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: { width: 1360, height: 900 }, colorScheme: "light" });
  page.setDefaultTimeout(120_000);
  /** @type {string[]} Script errors, policy violations and requests for other addresses. */
  const faults = [];
  page.on("pageerror", (error) => faults.push(String(error)));
  page.on("request", (request) => request.url().startsWith(url) || faults.push(`requested ${request.url()}`));
  page.on("console", (message) => {
    // Requests fail whenever a test takes an agent away.
    const isFailedPoll = message.location().url.startsWith(`${url}api/`);
    if (message.type() === "error" && !isFailedPoll) faults.push(message.text());
  });
  await page.goto(url);

  /** @type {Record<string, (selector: string, argument: string) => Promise<unknown>>} */
  const commands = {
    texts: (selector) => page.locator(selector).filter({ visible: true }).allInnerTexts(),
    fill: (selector, text) => page.fill(selector, text),
    press: (selector, key) => page.press(selector, key),
    screenshot: (_selector, path) => page.screenshot({ path, fullPage: true }).then(() => null),
    resize: (_selector, width) =>
      page.setViewportSize({ width: Number(width), height: 900 }).then(() => null),
    // Finds and measures in one step, because the page keeps replacing elements.
    edges: (selector) =>
      page
        .locator("body")
        .evaluate(
          (body, wanted) =>
            [...body.querySelectorAll(wanted)]
              .flatMap((it) => [...it.getClientRects()])
              .map((it) => [it.left, it.right]),
          selector,
        ),
    faults: async () => faults,
  };
  for await (const line of createInterface({ input: process.stdin })) {
    const [name, selector, argument] = JSON.parse(line);
    const answer = await commands[name](selector, argument).then(
      (value) => ({ value }),
      (error) => ({ error: String(error) }),
    );
    console.log(JSON.stringify(answer));
  }
  await browser.close();
}

main();
