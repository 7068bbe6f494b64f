// Every page of the console, light and dark and 320 pixels wide: no finding of axe, no violation of the content security
// policy, no request to another host, no sideways scrolling. The argument says what the cluster has in it.

const assert = require("node:assert/strict");
const path = require("node:path");
const axe = require("axe-core");
const { check, ctl, invited, launch, tab } = require("./site.cjs");

const content = process.argv[2];
const WIDE = { width: 1440, height: 900 };
const NARROW = { width: 320, height: 640 };

/** Fields for the addresses that need some. An address with `null` is not a page that a link opens. */
function fields() {
  const id = ctl("queue", "list").messages[0]?.id ?? "0AYVH4CMM0800";
  const [name, user] = ["name=printers", "user=scanner@corp.example"];
  return {
    "/sign-in/oidc": null,
    "/search": null,
    "/messages.csv": null,
    "/history.csv": null,
    "/ca.pem": null,
    "/messages": ["", `id=${id}`, "status=kept", "address=office@partner.example", "since=soon"],
    "/devices": ["", "state=silent", "state=all", "address=127.0.44.18", "address=127.0.31.7"],
    "/devices/test": ["", "address=127.0.9.9&recipient=a@partner.example"],
    "/devices/card": [user, "address=127.0.31.7"],
    "/queue": ["", "domain=supplier.example"],
    "/connector": [name],
    "/history": ["", `revision=${ctl("history", "list").records[0].revision}`],
    "/change/allow": ["", "step=review&address=127.0.44.18&connector=printers&note=Reception"],
    "/change/add-ranges": ["connector=printers", "step=review&connector=printers&ranges=8.0.0.0/8"],
    "/change/remove-range": ["connector=printers&range=127.0.32.5"],
    "/change/retry-message": [`id=${id}`],
    "/change/queue": ["verb=delete&domain=supplier.example"],
    "/change/edit-connector": [name, `${name}&step=review&set.max_message_size=10MB`],
    "/change/delete-connector": [name],
    "/change/edit-login": [user],
    "/change/rotate-login": [user],
    "/change/delete-login": [user],
    "/change/edit-route": ["name=default"],
    "/change/route-secret": ["name=default"],
    "/change/remove-domain": ["name=corp.example"],
    "/change/node": ["name=n2&verb=drain"],
    "/change/front": ["name=front1&verb=drain"],
    "/change/user": ["name=anna&verb=disable"],
  };
}

/** Every address with GET in the router's own list. */
async function addresses(page) {
  await page.goto("/roles");
  const listed = (await page.locator("td code").allInnerTexts()).filter((text) => text.startsWith("GET"));
  assert.ok(listed.length > 40, listed.join());
  const known = fields();
  const queries = (path) => (path in known ? (known[path] ?? []) : [""]);
  return listed.map((text) => text.split(" ")[1]).flatMap((path) => queries(path).map((query) => (query ? `${path}?${query}` : path)));
}

async function findings(page) {
  // Otherwise axe also describes each element that passes.
  const { violations } = await page.evaluate(() => globalThis.axe.run({ resultTypes: ["violations"] }));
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
  // Not by a script element, which the policy would refuse.
  await page.evaluate(axe.source);
  await page.locator("details").evaluateAll((all) => all.forEach((one) => (one.open = true)));
  const found = await findings(page);
  const isBroken = (all) => all.map((use) => use.href.baseVal).filter((id) => all[0].ownerDocument.querySelector(id)?.tagName !== "symbol");
  found.push(...(await page.locator("use").evaluateAll(isBroken)).map((id) => `no icon ${id}`));
  await page.emulateMedia({ colorScheme: "dark" });
  await save(page, `${name}-dark`);
  await page.setViewportSize(NARROW);
  found.push(...(await findings(page)));
  await save(page, `${name}-narrow`);
  const width = await page.locator("html").evaluate((root) => root.scrollWidth);
  if (width > NARROW.width) found.push(`${width} pixels wide`);
  assert.deepEqual([...found, ...faults.splice(0)], []);
}

async function everyPage(browser, opened) {
  const { page } = opened;
  const stranger = await tab(browser);
  for (const address of await addresses(page)) {
    // Forms and reviews are the same whatever mail there was.
    if (content === "empty" && address.startsWith("/change/")) continue;
    await check(address, async () => {
      const own = /^\/(sign-in|invitation)/.test(address) ? stranger : opened;
      assert.ok((await own.page.goto(address)).status() < 500);
      await examine(own, address === "/" ? "overview" : address.replace(/id=\w+/, "id"));
    });
  }
  for (const [address, button] of [
    ["/routes", "Test default"],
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
  const opened = await invited(browser, "anna", "admin");
  await (content === "markup" ? markup(opened) : everyPage(browser, opened));
  await browser.close();
}

main();
