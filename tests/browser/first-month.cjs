// From a cluster without objects to its first report: 16 tasks, each within its clicks from the overview and with the lowest
// role, checked by posthousectl and real mail. The argument is the way.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const path = require("node:path");
const { arrival, check, ctl, invited, launch, link, send, site, tab, until } = require("./site.cjs");
const { Person } = require("./person.cjs");

const way = process.argv[2];
const PRINTER = "127.0.31.7";
const file = (name) => path.join(site.folder, name);
const read = (name) => fs.readFileSync(file(name), "utf8");
const WITH_TLS = { url: `smtp://localhost:${site.smtp.split(":")[1]}`, options: ["--ssl-reqd", "--cacert", file("server.crt")] };

const state = (step) => ctl("status", "--setup").steps.find(({ name }) => name === step).state;

async function setup(person, step) {
  assert.notEqual(state(step), "done");
  await person.press("link", /^Setup/);
  await person.unfold(person.page.locator(`#step-${step}`));
}

async function isDelivered(subject, message) {
  assert.match(send({ source: PRINTER, to: "office@partner.example", subject, ...message }), /250 2\.6\.0/);
  await arrival(subject);
}

const traced = (subject) => ctl("message", "trace", "--subject", subject).messages[0];

/** Name, role, clicks and steps of each task. */
const TASKS = [
  ["1 name your domain", "admin", 4, async (person) => {
    await setup(person, "domains");
    await person.type("Domain", "corp.example");
    await person.press("button", "Add");
    await person.press("button", "Accept corp.example");
    assert.deepEqual(ctl("domain", "list").domains.map(({ name }) => name), ["corp.example"]);
  }],
  ["2 send through Microsoft 365, tested first", "admin", 6, async (person) => {
    await setup(person, "route");
    await person.press("link", /^Microsoft 365/);
    await person.type("Mailbox", "scan@corp.example");
    await person.type("Application (client) ID", "app");
    await person.type(/^Client secret/, "the-client-secret");
    await person.unfold(person.page.locator("details", { hasText: "Other endpoints" }));
    await person.type("Smart host", site.provider);
    await person.type("Token endpoint", site.tokens);
    await person.type("Certificate of your own CA", read("server.crt"));
    person.part = person.page;
    await person.press("button", /^Test/);
    await person.sees("passed the test");
    await person.press("button", "Review");
    assert.deepEqual(ctl("route", "list").routes, []);
    await person.press("button", "Add route default");
    await isDelivered("First mail", { to: "it@corp.example", source: "127.0.30.1" });
  }],
  ["3 import the certificate from a PFX file", "admin", 5, async (person) => {
    await setup(person, "certificate");
    await person.upload(file("server.pfx"));
    await person.type(/password/i, "of the file");
    await person.press("button", "Import");
    await person.press("button", /certificate/);
    await isDelivered("With the certificate", { to: "it@corp.example", source: "127.0.30.2", ...WITH_TLS });
  }],
  ["5 allow the first printer, and get its card", "admin", 4, async (person) => {
    await setup(person, "devices");
    await person.type("Its IP address", PRINTER);
    await person.type("What it is", "Printer, third floor");
    await person.press("button", "Allow");
    await person.press("button", `Allow ${PRINTER}`);
    const [server, port] = await Promise.all(["#server", "#port"].map((id) => person.page.innerText(id)));
    await isDelivered("Scan of the lease", { url: `smtp://${server}:${port}` });
    assert.equal(ctl("allowlist", "list", "devices").entries[0].note, "Printer, third floor");
  }],
  ["4 take over Exchange's connectors", "admin", 5, async (person) => {
    const source = "127.0.77.5";
    assert.match(send({ source, to: "a@partner.example", subject: "Too early" }), /550 5.7.54/);
    await person.press("link", /^Setup/);
    await person.unfold(person.page.locator("#step-devices"));
    await person.upload(["connectors.xml", "rights.xml"].map(file));
    await person.press("button", "Read the export");
    await person.sees("127.0.77.0/26");
    await person.press("button", /^(Import|Take over)/);
    await isDelivered("Moved from Exchange", { source });
  }],
  ["6 let devices log in with Active Directory", "admin", 4, async (person) => {
    await setup(person, "directory");
    await person.type("Domain controller", "localhost");
    await person.type("Group that may send", "SMTP-Relay");
    await person.type("Account that reads", "svc@corp.example");
    await person.type("Its password", site.password);
    await person.type("Certificate of your own CA", site.directoryCa);
    await person.press("button", "Test and review");
    await person.sees("The directory answers every node.");
    await person.press("button", "Save directory ad");
    const options = [...WITH_TLS.options, "--user", `CORP\\scan:${site.password}`];
    await isDelivered("With an account", { source: "127.0.50.1", url: `smtps://localhost:${site.submissions}`, options });
  }],
  ["7 have a chat told when mail is stuck", "admin", 4, async (person) => {
    await setup(person, "alerts");
    await person.type("Web address of a chat or pager", site.chat);
    // Only the mock needs this click, because its CA is not public.
    await person.use(person.part.getByText("More", { exact: true }));
    person.clicks--;
    await person.type("Certificate of your own CA", read("server.crt"));
    await person.press("button", "Test and review");
    await person.sees("The receiver accepted a test from every node.");
    await person.press("button", "Save alert chat");
    assert.equal(state("alerts"), "done");
  }],
  ["8 save a backup", "admin", 3, async (person) => {
    await setup(person, "backup");
    fs.writeFileSync(file("passphrase"), "four words at least");
    for (const label of ["Passphrase", "Passphrase again"]) await person.type(label, read("passphrase"));
    const backup = await person.download("button", "Download a backup");
    assert.equal(ctl("backup", "verify", backup, "--passphrase-file", file("passphrase")).cluster, "test");
  }],
  ["9 send a test message, and see its way", "operator", 2, async (person) => {
    await person.press("link", /^Setup/);
    await person.type("Send a test to", "boss@partner.example");
    await person.press("button", /^Send$/);
    await person.waitsFor("accepted it in", () => person.page.reload());
    await arrival("boss@partner.example");
    assert.deepEqual(ctl("status", "--setup").steps.filter((step) => step.state !== "done"), []);
  }],
  ["10 find a scan by one word and its hour", "viewer", 3, async (person) => {
    const { id, received_at: at } = traced("lease");
    const hour = (later) => `${new Date(Date.parse(at) + later * 3_600_000).toISOString().slice(0, 13)}:00`;
    await person.search("lease");
    await person.type("From", hour(0));
    await person.type("Until", hour(1));
    await person.press("button", "Show");
    await person.press("link", "Scan of the lease");
    await person.sees(id, "Delivered to office@partner.example");
  }],
  ["11 print the month; list devices without TLS", "viewer", 3, async (person) => {
    await person.press("link", /^Reports$/);
    if (way !== "no-script") {
      await person.page.evaluate(() => (globalThis.print = () => (globalThis.hasPrinted = true)));
      await person.use(person.control("button", "Print"));
      assert.ok(await person.page.evaluate(() => globalThis.hasPrinted));
    }
    const pages = (await person.page.pdf({ format: "A4" })).toString("latin1").match(/\/Type \/Page\b/g).length;
    assert.ok(pages <= 2, `${pages} pages`);
    const csv = fs.readFileSync(await person.download("link", "CSV of encryption"), "utf8");
    const counted = ctl("report", "--by", "device").rows.filter((row) => row.accepted_messages > row.accepted_messages_with_tls);
    const listed = csv.match(/127[\d.]+(?=,No TLS)/g).sort();
    assert.deepEqual(listed, ["127.0.30.1", PRINTER, "127.0.77.5"]);
    // The test message is of no device.
    assert.deepEqual(["127.0.0.1", ...listed], counted.map(({ name }) => name).sort());
  }],
  ["12 require TLS, knowing whom that stops", "admin", 6, async (person) => {
    await person.press("link", /^Receiving/);
    await person.press("link", /^devices$/);
    await person.press("link", /^Edit$/);
    await person.use(person.control("checkbox", "Refuse messages without TLS would stop 1 device"), "Space");
    await person.press("button", "Review");
    await person.sees("This would stop 1 device", PRINTER);
    await person.press("button", "Change connector devices");
    assert.equal(ctl("connector", "show", "devices").require_tls, true);
    assert.match(send({ source: PRINTER, to: "a@partner.example", subject: "In clear text" }), /451 5.7.3/);
  }],
  ["13 send mail for root to a mailbox", "admin", 5, async (person) => {
    await person.press("link", /^Sending/);
    await person.press("link", /^Aliases$/);
    await person.press("link", "New alias");
    await person.type("Mail for", "root");
    await person.type("Goes to", "ops@corp.example");
    await person.press("button", "Review");
    await person.press("button", "Save alias root");
    await isDelivered("Cron", { to: "root", ...WITH_TLS });
    assert.deepEqual(traced("Cron").recipients, ["ops@corp.example"]);
  }],
  ["14 sign a domain's mail, and check its DNS record", "admin", 6, async (person) => {
    await person.press("link", /^Sending/);
    await person.press("link", /^DKIM$/);
    await person.press("link", "New key");
    await person.type("Domain", "corp.example");
    await person.press("button", "Review");
    await person.press("button", "Make a key for corp.example");
    fs.writeFileSync(file("record"), `${await person.page.innerText("#record-name")} ${await person.page.innerText("samp")}`);
    await until("the name server has the record", () => !fs.existsSync(file("record")));
    await person.press("button", "Check");
    await person.sees("Every node finds the records in DNS.");
    await isDelivered("Signed", WITH_TLS);
    await arrival(`s=${ctl("dkim", "list").keys[0].selector};`);
  }],
  ["15 change a colleague's role", "admin", 5, async (person) => {
    await person.press("link", /^People and audit/);
    await person.press("link", "Change role a-viewer");
    await person.choose(/^operator/);
    await person.press("button", "Review");
    await person.press("button", "Make a-viewer operator");
    assert.equal(ctl("user", "show", "a-viewer").role, "operator");
  }],
  ["16 who searched mail yesterday", "admin", 3, async (person) => {
    await person.press("link", /^People and audit/);
    await person.press("link", /^Audit$/);
    await person.sees("lease");
    await person.press("link", "Yesterday");
    const period = [...new URL(person.page.url()).searchParams].flatMap(([name, day]) => [`--${name}`, day]);
    await person.sees("ceo@corp.example");
    assert.equal(await person.page.locator("tbody tr").count(), ctl("audit", ...period).actions.length);
  }],
];

/** From the link of `posthousectl console` to the first administrator. Returns that person's tab. */
async function firstStep(browser) {
  const hasScript = way !== "no-script";
  // The tasks type times in UTC, which Iceland has all year.
  const zone = "Atlantic/Reykjavik";
  const opened = await tab(browser, { javaScriptEnabled: hasScript, timezoneId: zone });
  const person = new Person(opened.page, way);
  const address = link("console", "--user", "admin");
  await person.page.goto(address);
  if (!hasScript) {
    await person.unfold(person.page.locator("details"));
    await person.type("The link that posthousectl console printed", address);
  }
  await person.press("button", "Open the console");
  await person.type("Your name", "a-admin");
  for (const label of ["New password", "The same again"]) await person.type(label, "a long enough password");
  if (!hasScript) await person.control("combobox", "Time zone").selectOption(zone);
  await person.type("Postmaster", "it@corp.example");
  await person.press("button", "Save and sign in");
  await person.sees("Next, name your domain", `times are in ${zone}`);
  assert.equal(ctl("user", "show", "a-admin").has_password, true);
  return opened;
}

async function main() {
  const [browser, tabs] = [await launch(), {}];
  await check(`${way}: the first administrator`, async () => (tabs.admin = await firstStep(browser)));
  for (const [name, role, clicks, steps] of TASKS) {
    await check(`${way}: ${name}`, async () => {
      const { page, faults } = (tabs[role] ??= await invited(browser, `a-${role}`, role, { javaScriptEnabled: way !== "no-script" }));
      await new Person(page, way).does(steps, clicks);
      assert.deepEqual(faults, []);
    });
  }
  await browser.close();
}

main();
