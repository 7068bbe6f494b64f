// The upkeep of a cluster: a certificate, a secret, a patched machine and a dead one. Each step is within its clicks from
// the overview, and checked by posthousectl and real mail. The arguments are the name of a step, and its values.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { arrival, check, ctl, invited, launch, send, site, until } = require("./site.cjs");
const { Person } = require("./person.cjs");

const PRINTER = "127.0.31.7";

const member = (name) => ctl("status").members.find((one) => one.name === name);

async function isDelivered(subject, message = {}) {
  assert.match(send({ source: PRINTER, to: "office@partner.example", subject, ...message }), /250 2\.6\.0/);
  await arrival(subject);
}

/** Waits until the node serves again, and sends a message through it. */
async function isInService(person, name, address) {
  await until(`${name} is ready`, () => member(name)?.ready && ctl("status").healthy);
  await isDelivered(`Through ${name}`, { url: `smtp://${address}` });
  await person.page.goto("/");
  await person.waitsFor("Mail is flowing");
}

/** Role, clicks and actions of each step. */
const STEPS = {
  certificate: ["admin", 6, async (person, certificate, key) => {
    const checking = { url: `smtp://localhost:${site.smtp.split(":")[1]}`, options: ["--ssl-reqd", "--cacert", certificate] };
    assert.doesNotMatch(send({ source: PRINTER, to: "a@corp.example", subject: "Too early", ...checking }), /250 2\.6\.0/);
    await person.press("link", /^Receiving/);
    await person.press("link", /^Certificates$/);
    await person.press("link", "Import a certificate");
    await person.upload([certificate, key]);
    await person.press("button", "Import");
    await person.sees("It replaces the certificate", "No certificate is for www.smtp.corp.example then");
    await person.press("button", "Import certificate default");
    assert.deepEqual(ctl("tls", "list").certificates.map(({ name, names }) => [name, names]), [["default", ["localhost"]]]);
    await isDelivered("With the renewed certificate", checking);
  }],
  secret: ["admin", 5, async (person, secret) => {
    const subject = "Waited for the secret";
    assert.match(send({ source: PRINTER, to: "a@cloud.example", subject }), /250 2\.6\.0/);
    await until("the old secret is refused", () => ctl("queue", "list").messages[0]?.last_error.includes("invalid_client"));
    await person.control("link", "New secret").waitFor({ timeout: 120_000 });
    await person.press("link", "New secret");
    await person.type("New secret", "the-id-of-the-secret");
    await person.press("button", "Review");
    await person.sees("The test failed", "invalid_client");
    await person.press("button", "Back to the form");
    await person.type("New secret", secret);
    await person.type("It ends on", `${new Date().getFullYear() + 2}-06-30`);
    await person.press("button", "Review");
    await person.sees("passed the test");
    await person.press("button", "Replace the secret of cloud");
    await until("the message leaves", () => ctl("message", "trace", "--subject", subject).messages[0].status === "delivered");
    assert.ok(ctl("route", "show", "cloud").oauth_secret_expires_at);
    await person.page.goto("/");
    await person.waitsFor("Mail is flowing");
  }],
  drain: ["operator", 3, async (person) => {
    assert.equal(member("n2").queued, 1);
    await person.press("link", /^Cluster/);
    await person.press("link", "Drain n2");
    await person.press("button", "Drain n2");
    await person.waitsFor("n2 can be switched off.");
    const { state, queued, sessions } = member("n2");
    assert.deepEqual([state, queued, sessions], ["draining", 0, 0]);
  }],
  // The test kills n3 when the file appears.
  watch: ["operator", 3, async (person, file) => {
    await person.press("link", /^Cluster/);
    await person.press("link", "Drain n2");
    await person.press("button", "Drain n2");
    // On this page the verdict and the table are one region.
    await person.page.goto("/nodes");
    await person.waitsFor("n2 can be switched off.");
    await person.page.locator("[data-live] td").first().click();
    assert.ok(await person.page.evaluate(() => globalThis.document.activeElement.closest("[data-live]") !== null));
    fs.writeFileSync(file, "");
    await person.waitsFor("do not switch it off yet");
  }],
  away: ["operator", 1, async (person) => {
    await isDelivered("While n2 is patched");
    await person.press("link", /^Cluster/);
    await person.waitsFor("Resume it when it is back.");
  }],
  resume: ["operator", 2, async (person, address) => {
    await until("n2 answers", () => member("n2").reachable);
    await person.page.reload();
    await person.waitsFor("Resume");
    await person.press("link", "Resume");
    await person.press("button", "Resume n2");
    await isInService(person, "n2", address);
  }],
  replace: ["admin", 2, async (person, file) => {
    await person.waitsFor("n3 does not answer");
    assert.ok(ctl("status").warnings.some((warning) => warning.includes("--replaces n3")));
    await isDelivered("Without n3");
    await person.press("link", "Replace");
    await person.sees("That removes n3 for good");
    await person.press("button", "Replace n3");
    const copied = (start) => person.page.locator(`[data-copy^='${start}']`).getAttribute("data-copy");
    fs.writeFileSync(file, `${await copied("sudo posthouse setup")} <<END\n${await copied("PHJ1-")}\nEND`);
  }],
  replaced: ["viewer", 0, (person, address) => isInService(person, "n3", address)],
};

async function main() {
  const [name, ...values] = process.argv.slice(2);
  const [role, clicks, actions] = STEPS[name];
  const browser = await launch();
  await check(name, async () => {
    const { page, faults } = await invited(browser, `${role}-${name}`, role);
    await new Person(page, "mouse").does((person) => actions(person, ...values), clicks);
    assert.deepEqual(faults, []);
  });
  await browser.close();
}

main();
