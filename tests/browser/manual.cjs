// The built site of the manual, opened from its files: links, navigation and search.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { launch, site, tab } = require("./site.cjs");

/** What an administrator types, and a page that must be among the first five results. */
const SEARCHES = {
  throttling: "throttling",
  "rate limit": "throttling",
  "audit log": "audit",
  "split brain": "recovery",
  "disaster recovery": "recovery",
  failover: "how-it-works",
  "disk full": "back-pressure",
  NDR: "retries",
  "send connector": "delivery",
  downgrade: "upgrading",
  "5.7.54": "troubleshooting",
  keep_failed_hours: "queue",
  "--oauth-proxy": "smart-hosts",
  "relay access denied": "troubleshooting",
};

/** Runs in the browser. */
function parse(html) {
  const page = new globalThis.DOMParser().parseFromString(html, "text/html");
  const values = (selector, name) => [...page.querySelectorAll(`${selector}[${name}]`)].map((e) => e.getAttribute(name));
  return {
    ids: values("", "id"),
    links: [...new Set(values("a", "href"))],
    loaded: [...values("link", "href"), ...values("", "src")],
    prose: [...page.querySelectorAll("article :is(p, li):not(:has(pre))")].map((e) => e.textContent).join("\n"),
  };
}

/** Follows every link from the first page on, and returns what is wrong. */
async function crawl(page) {
  const faults = [];
  const pages = new Map([[`${site.origin}/index.html`, null]]);
  const anchors = [];
  for (const address of pages.keys()) {
    const { ids, links, loaded, prose } = await page.evaluate(parse, fs.readFileSync(new URL(address), "utf8"));
    pages.set(address, ids);
    const markup = prose.match(/^ *(\|-|```|- |\d\. ).*/m);
    if (markup) faults.push(`${address}: shown as text; it may need an empty line before it: ${markup[0]}`);
    for (const target of [...loaded, ...links.filter((link) => !/^(https?|mailto):/.test(link))]) {
      const [file, anchor] = new URL(target, address).href.split("#");
      if (!file.startsWith(site.origin) || !fs.existsSync(new URL(file))) faults.push(`${address}: no file ${target}`);
      else if (file.endsWith(".html") && !pages.has(file)) pages.set(file, null);
      if (anchor) anchors.push({ address, file, anchor });
    }
  }
  assert.ok(pages.size > 60, `only ${pages.size} pages`);
  const dead = anchors.filter(({ file, anchor }) => !pages.get(file)?.includes(anchor));
  return [...faults, ...dead.map(({ address, file, anchor }) => `${address}: no anchor ${file}#${anchor}`)];
}

/** The addresses of the first five sections that the open search shows. */
async function search(page, words) {
  const dialog = page.getByRole("dialog", { name: "Search" });
  const results = dialog.getByRole("option");
  for (const [text, state] of [["", "detached"], [words, "visible"]]) {
    await dialog.getByRole("combobox").fill(text);
    await results.first().waitFor({ state });
  }
  return results.evaluateAll((links) => links.slice(0, 5).map((link) => link.pathname));
}

async function main() {
  const browser = await launch();
  try {
    const { page, faults } = await tab(browser);
    faults.push(...(await crawl(page)));
    await page.goto(`${site.origin}/index.html`);
    await page.locator(".md-search__button").click();
    for (const [words, wanted] of Object.entries(SEARCHES)) {
      const found = await search(page, words);
      if (!found.some((path) => path.endsWith(`/${wanted}.html`))) faults.push(`"${words}" finds ${found}`);
    }
    // The search runs from a blob, which is no request to another host.
    assert.deepEqual(faults.filter((fault) => !fault.startsWith("blob:")), []);
  } finally {
    await browser.close();
  }
}

main();
