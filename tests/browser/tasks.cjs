// The daily tasks of docs/console.md, each within its clicks and with the lowest role, checked by posthousectl and real
// mail. The arguments are the ways.

const assert = require("node:assert/strict");
const { arrival, check, ctl, invited, launch, link, send, tab, until } = require("./site.cjs");
const { Person } = require("./person.cjs");

const WAYS = process.argv.slice(2);

const ranges = () => ctl("allowlist", "list", "printers").entries.map((entry) => entry.range);
const member = (name) => ctl("status").members.find((one) => one.name === name);

/** Name, role, clicks and steps of each task. `device` is an address that only this way uses. */
const tasks = (way, device) => [
  ["1 where is the scan", "viewer", 2, async (person) => {
    const to = `${way}@partner.example`;
    send({ source: "127.0.31.7", to, subject: `Scan for ${way}` });
    const found = () => ctl("message", "trace", "--recipient", to, "--status", "delivered").messages[0];
    const { id } = await until("its delivery", found);
    await person.search(to);
    await person.sees(`Scan for ${way}`, `Delivered to ${to}.`, id, "Accepted");
  }],
  ["1 where is the scan that was refused", "viewer", 2, async (person) => {
    const to = `refused-${way}@partner.example`;
    assert.match(send({ source: device, to, subject: "Scan" }), /550 5.7.54/);
    await until("its record", () => ctl("session", "refused", "--recipient", to).refusals.length);
    await person.search(to);
    await person.sees("Posthouse did not accept this message.", device);
    await person.press("link", "See why");
    await person.sees("partner.example is not an accepted domain");
  }],
  ["2 why is it refused, by address", "viewer", 1, async (person) => {
    await person.search(device);
    await person.sees("not to outside addresses", "Allowing a device needs the role helpdesk.");
    assert.equal(ctl("device", "list", "--state", "refused", "--client-ip", device).devices.length, 1);
  }],
  ["2 why is it refused, by its error", "viewer", 1, async (person) => {
    const [error] = send({ source: device, to: "a@other.example", subject: "Scan" }).match(/550 5.7.54[^\r\n]*/);
    await until("its record", () => ctl("session", "refused", "--recipient", "a@other.example", "--client-ip", device).refusals.length);
    await person.search(error);
    await person.sees(device, error.split(" [")[0], "other.example is not an accepted domain");
  }],
  ["3 allow that printer", "helpdesk", 3, async (person) => {
    await person.search(device);
    await person.sees("its last attempt would have been accepted", "seems to be one device", "guard agrees");
    await person.type("What it is", `Printer of ${way}`);
    await person.press("button", `Allow ${device}`);
    assert.ok(!ranges().includes(device), "the review changes nothing");
    await person.sees(`posthousectl allowlist add printers ${device}`);
    await person.press("button", `Allow ${device}`);
    await person.sees(`${device} is allowed`, "on 3/3 nodes");
    assert.ok(ranges().includes(device));
    if (way !== "no-script") {
      await person.page.goBack();
      await person.sees(`${device} is listed already`);
    }
    send({ source: device, to: "office@partner.example", subject: `Allowed by ${way}` });
    await arrival(`Allowed by ${way}`);
  }],
  ["4 a login and its card", "admin", 5, async (person) => {
    const user = `mfp-${way}@corp.example`;
    await person.press("link", /^Receiving/);
    await person.press("link", "Device logins");
    await person.press("link", "New login");
    await person.type("User name", user);
    await person.press("button", "Review");
    await person.press("button", `Create login ${user}`);
    await person.sees("STARTTLS", "Waiting for its first message.");
    const [port, password] = await Promise.all(["#port", "#password"].map((id) => person.page.innerText(id)));
    const login = { url: `smtp://localhost:${port}`, options: ["--ssl-reqd", "--user", `${user}:${password}`] };
    send({ source: "127.0.50.1", from: user, to: "a@partner.example", subject: `Login of ${way}`, ...login });
    await arrival(`Login of ${way}`);
    await person.waitsFor("Its last message came at", () => person.page.goto(`/devices/card?user=${user}`));
    assert.deepEqual(ctl("credential", "show", user).senders, [user]);
  }],
  ["5 which devices have stopped", "viewer", 2, async (person) => {
    await person.press("link", /^Devices\s*(\d|$)/);
    await person.press("link", /^Silent/);
    await person.sees("127.0.31.9", "This device has sent nothing since");
    assert.deepEqual(ctl("device", "list", "--state", "silent").devices.map((one) => one.address), ["127.0.31.9"]);
  }],
  ["6 what waits; retry one domain", "operator", 3, async (person) => {
    const attempts = () => ctl("queue", "list", "--domain", "supplier.example").messages[0].attempts;
    await person.press("link", /^Queue$/);
    await person.sees("2 messages wait for supplier.example.", "Server busy");
    await person.press("link", "Retry supplier.example");
    await person.sees("This concerns 2 messages.");
    const before = attempts();
    await person.press("button", "Retry the messages for supplier.example");
    await person.sees("2 messages will be tried now");
    await until("another attempt", () => attempts() > before);
  }],
  ["7 a connector for anonymous relay", "admin", 5, async (person) => {
    const source = device.replace("127.0.", "127.1.");
    await person.press("link", /^Receiving/);
    await person.press("link", "New connector");
    await person.type("Name", `labels-${way}`);
    await person.type("Addresses of its clients", source);
    await person.press("button", "Review");
    await person.press("button", `Create connector labels-${way}`);
    assert.equal(ctl("explain", "ip", source, "--to", "a@partner.example").connector, `labels-${way}`);
    send({ source, to: "a@partner.example", subject: `Label of ${way}` });
    await arrival(`Label of ${way}`);
  }],
  ["8 who changed this; undo only that", "helpdesk", 3, async (person) => {
    const later = device.replace("127.0.", "127.2.");
    ctl("allowlist", "add", "printers", later, "--note", "added later");
    await person.press("link", /^History$/);
    assert.match(await person.page.getByRole("row", { name: device }).innerText(), new RegExp(`helpdesk-${way}`));
    await person.press("link", new RegExp(`^Undo .*${device}`));
    await person.press("button", "Undo change");
    assert.deepEqual([device, later].map((range) => ranges().includes(range)), [false, true]);
    assert.match(send({ source: device, to: "a@partner.example", subject: "Scan" }), /550 5.7.54/);
  }],
  ["9 drain a node", "operator", 3, async (person) => {
    await person.press("link", "Nodes and fronts");
    await person.press("link", "Drain n2");
    await person.press("button", "Drain n2");
    await person.waitsFor("n2 can be switched off.", () => person.page.getByRole("link", { name: "Look again" }).or(person.page.getByRole("link", { name: "Nodes and fronts" })).last().click());
    const { state, queued, sessions } = member("n2");
    assert.deepEqual([state, queued, sessions], ["draining", 0, 0]);
    ctl("node", "resume", "n2");
  }],
  ["10 does the route work", "operator", 2, async (person) => {
    await person.press("link", /^Sending/);
    await person.press("button", "Test microsoft-365");
    await person.sees("The route microsoft-365 works.");
    assert.equal(ctl("route", "test", "postmaster@corp.example", "--connect").deliverable, true);
  }],
  ["a kept message is sent again", "operator", 3, async (person) => {
    const kept = () => ctl("message", "trace", "--status", "kept").messages.map((message) => message.id);
    const [id] = await until("a kept message", () => kept().length && kept());
    await person.press("link", "See messages");
    await person.sees("It is kept, and can be sent again from here.", "Attachment type not allowed");
    await person.press("link", /^Send again/);
    await person.press("button", `Send message ${id} again`);
    await person.sees("1 message sent again");
    await until("the new message has failed too", () => kept().length && !kept().includes(id));
  }],
];

async function main() {
  const browser = await launch();
  for (const [index, way] of WAYS.entries()) {
    const options = { javaScriptEnabled: way !== "no-script" };
    const tabs = {};
    for (const [name, role, clicks, steps] of tasks(way, `127.0.46.${index + 11}`)) {
      await check(`${way}: ${name}`, async () => {
        const { page, faults } = (tabs[role] ??= await invited(browser, `${role}-${way}`, role, options));
        await new Person(page, way).does(steps, clicks);
        assert.deepEqual(faults, []);
      });
    }
    await check(`${way}: a link signs in`, async () => {
      const { page } = await tab(browser, options);
      const [person, address] = [new Person(page, way), link("console", "--user", `viewer-${way}`)];
      await page.goto(address);
      if (way === "no-script") {
        await page.getByText("Sign in with a link").click();
        await person.type("The link that posthousectl console printed", address);
      }
      await person.press("button", "Open the console");
      await person.sees("Accepted today");
    });
    for (const { page } of Object.values(tabs)) await page.context().close();
  }
  await browser.close();
}

main();
