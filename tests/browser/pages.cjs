// Every page of the console, light and dark and 320 pixels wide: no finding of axe, no violation of the content security
// policy, no request to another host, no sideways scrolling. The argument says what the cluster has in it.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const { check, ctl, invited, launch, tab } = require("./site.cjs");

const content = process.argv[2];
const AXE = fs.readFileSync(require.resolve("axe-core/axe.min.js"), "utf8");
const WIDE = { width: 1440, height: 900 };
const NARROW = { width: 320, height: 640 };

/** Files, and changes without a form: they all have the review of `/change/queue`. */
const LEFT_OUT = /\.csv$|^\/change\/(remove-|delete-|retry-|rotate-|cancel-|reset-|(add-machine|resend|quarantine|node|front|user|undo|setup-step)$)/;
/** The rules of axe whose results depend on colours or on the width. */
const OF_LAYOUT = ["color-contrast", "link-in-text-block", "scrollable-region-focusable"];

/** Fields for the addresses that need some. An address with `null` is not a page that a link opens. */
function fields() {
  const id = ctl("queue", "list").messages[0]?.id ?? "0AYVH4CMM0800";
  const [name, user] = ["name=printers", "user=scanner@corp.example"];
  return {
    "/sign-in/oidc": null,
    "/search": ["q=corp", "q=nowhere"],
    "/reports": ["", "since=today"],
    "/reports/list": ["of=devices"],
    "/ca.pem": null,
    "/Posthouse.psm1": null,
    "/messages": ["", `id=${id}`, "status=kept", "address=office@partner.example", "since=soon"],
    "/devices": ["", "state=silent", "state=all", "address=127.0.44.18", "address=127.0.31.7"],
    "/devices/test": ["", "address=127.0.9.9&recipient=a@partner.example"],
    "/devices/card": [user, "address=127.0.31.7"],
    "/queue": ["", "domain=supplier.example"],
    "/connector": [name],
    "/history": ["", `revision=${ctl("history", "list").records[0].revision}`],
    "/change/allow": ["", "step=review&address=127.0.44.18&connector=printers&note=Reception"],
    "/change/add-ranges": ["connector=printers", "step=review&connector=printers&ranges=8.0.0.0/8"],
    "/change/queue": ["verb=delete&domain=supplier.example"],
    "/change/edit-connector": [name, `${name}&step=review&requires_tls=true`],
    "/change/edit-login": [user],
    "/change/new-route": ["provider=microsoft", "provider=google", "provider=other"],
    "/change/edit-route": ["name=default"],
    "/change/route-secret": ["name=default"],
    "/change/edit-alias": ["pattern=root"],
    "/change/edit-alert": ["name=chat"],
    "/change/finish-dkim-rotation": ["domain=corp.example"],
    "/change/role": ["name=anna"],
  };
}

/** Every address with GET in the router's own list. */
async function addresses(page) {
  await page.goto("/roles");
  const listed = (await page.locator("td code").allInnerTexts()).filter((text) => text.startsWith("GET"));
  assert.ok(listed.length > 40, listed.join());
  const known = fields();
  const queries = (path) => (path in known ? (known[path] ?? []) : [""]);
  return listed.map((text) => text.split(" ")[1]).filter((path) => !LEFT_OUT.test(path)).flatMap((path) => queries(path).map((query) => (query ? `${path}?${query}` : path)));
}

/** Gives each later page of the tab axe. The policy would refuse a script element. */
async function withAxe(opened) {
  await opened.page.addInitScript(AXE);
  return opened;
}

async function findings(page, within, runOnly) {
  // Otherwise axe also describes each element that passes.
  const { violations } = await page.evaluate((all) => globalThis.axe.run(...all), [within, { resultTypes: ["violations"], runOnly }]);
  return violations.flatMap(({ id, nodes }) => nodes.slice(0, 3).map((node) => `${id}: ${node.html.slice(0, 200)} ${node.failureSummary}`));
}

async function save(page, name) {
  const directory = process.env.POSTHOUSE_SCREENSHOTS;
  const file = `${content}-${name.replace(/\W+/g, "-")}.png`.replace(/-+/g, "-");
  if (directory) await page.screenshot({ path: path.join(directory, file), fullPage: true });
}

/** Checks the page that the tab shows. */
async function examine({ page, faults }, name) {
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize(WIDE);
  await save(page, `${name}-light`);
  await page.locator("details").evaluateAll((all) => all.forEach((one) => (one.open = true)));
  // The frame is the same on the other pages.
  const within = ["overview", "/connectors", "/sign-in"].includes(name) ? "html" : "main";
  const found = await findings(page, within);
  if ((await page.locator("h1").count()) !== 1) found.push("not one heading");
  const isBroken = (all) => all.map((use) => use.href.baseVal).filter((id) => all[0].ownerDocument.querySelector(id)?.tagName !== "symbol");
  found.push(...(await page.locator("use").evaluateAll(isBroken)).map((id) => `no icon ${id}`));
  await page.emulateMedia({ colorScheme: "dark" });
  await save(page, `${name}-dark`);
  await page.setViewportSize(NARROW);
  found.push(...(await findings(page, within, within === "html" ? undefined : OF_LAYOUT)));
  await save(page, `${name}-narrow`);
  const width = await page.locator("html").evaluate((root) => root.scrollWidth);
  if (width > NARROW.width) found.push(`${width} pixels wide`);
  assert.deepEqual([...found, ...faults.splice(0)], []);
}

async function everyPage(browser, opened) {
  const { page } = opened;
  if (content === "full") {
    ctl("alias", "add", "root", "--to", "ops@corp.example");
    ctl("dkim", "add", "corp.example");
    for (const [change, fields] of [["alert", { name: "chat", url_secret: "https://127.0.0.1:1/hook" }], ["token", { name: "monitoring", role: "viewer" }]]) {
      const send = (form) => page.request.post(`/change/new-${change}`, { form, headers: { "Sec-Fetch-Site": "same-origin" } });
      const review = await (await send({ step: "review", ...fields })).text();
      const [, reviewed] = review.match(/name="reviewed" value="([^"]*)"/);
      assert.ok((await send({ step: "confirm", reviewed, ...fields })).ok());
    }
  }
  const stranger = await withAxe(await tab(browser));
  for (const address of await addresses(page)) {
    // Forms and reviews are the same whatever mail there was.
    if (content === "empty" && /^\/(change|sign-in|invitation|roles|settings)|\?/.test(address)) continue;
    await check(address, async () => {
      const own = /^\/(sign-in|invitation)/.test(address) ? stranger : opened;
      assert.ok((await own.page.goto(address)).status() < 500);
      await examine(own, address === "/" ? "overview" : address.replace(/id=\w+/, "id"));
    });
  }
  if (content === "empty") return;
  await check("the menu of a phone", async () => {
    await page.goto("/");
    const entry = page.getByRole("link", { name: "Aliases", exact: true });
    assert.ok(!(await entry.isVisible()));
    await page.getByRole("button", { name: "Menu" }).click();
    assert.deepEqual(await findings(page, "html"), []);
    await entry.click();
    const { x, width } = await page.getByRole("link", { name: "Remove root" }).boundingBox();
    assert.ok(x + width <= NARROW.width, "the buttons of a row are in sight");
  });
  for (const [address, button] of [
    ["/routes", "Test default"],
    ["/alerts", "Test chat"],
    ["/change/new-login?step=review&user=new@corp.example&set.senders=new@corp.example", "Create login"],
    ["/change/invite?step=review&name=ben&role=viewer", "Invite ben"],
    ["/change/node?name=n2&verb=drain", "Drain n2"],
  ]) {
    await check(`after "${button}"`, async () => {
      await page.goto(address);
      await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: button }).click()]);
      await examine(opened, `after-${button}`);
    });
  }
  ctl("node", "resume", "n2");
}

/** The pages that show what `send_markup` has sent, each with the fields that it has. */
async function markup(opened) {
  const { page } = opened;
  for (const [address, ...shown] of [
    ["/", "reply"],
    ["/messages?client-ip=127.0.31.66", "subject", "reply"],
    ["/messages?client-ip=127.0.66.1"],
    ["/queue", "reply"],
    ["/search?q=hostile", "subject"],
    ["/reports"],
    ["/devices?address=127.0.66.1"],
    ["/devices?address=127.0.66.2", "user"],
    ["/devices?address=127.0.31.66"],
  ]) {
    await check(address, async () => {
      await page.goto(address);
      const text = await page.getByRole("main").textContent();
      for (const field of shown) assert.ok(text.includes(`${field}"><img/src=x/id=hostile>`), `${field} in ${text}`);
      assert.ok(text.includes("img/src") && !text.includes("\u202e"), text);
      assert.equal(await page.locator("img").count(), 0);
      await examine(opened, address);
    });
  }
}

async function main() {
  const browser = await launch();
  const opened = await withAxe(await invited(browser, "anna", "admin"));
  await (content === "markup" ? markup(opened) : everyPage(browser, opened));
  await browser.close();
}

main();
