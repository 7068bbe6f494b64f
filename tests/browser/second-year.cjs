// People leave, a password leaks, an auditor asks: each task within its clicks from the overview, and checked by
// posthousectl and real mail. The argument is the way.

const assert = require("node:assert/strict");
const fs = require("node:fs");
const { arrival, check, ctl, invited, launch, send, site } = require("./site.cjs");
const { Person } = require("./person.cjs");

const way = process.argv[2];
const options = { javaScriptEnabled: way !== "no-script" };
const LOGIN = "erp@corp.example";
const ANNA = "anna.berg@corp.example";

/** Goes on within the row of a list that has this text. */
function inRow(person, text) {
  person.part = person.page.getByRole("row").filter({ hasText: text }).first();
}

/** The status with which the JSON API answers this token. */
async function answerTo(page, token) {
  const headers = { Authorization: `Bearer ${token}` };
  return (await page.request.post("/api/v1/CreateBackup", { headers, data: { passphrase: "four words at least" } })).status();
}

function sendWith(password, subject) {
  const url = `smtps://localhost:${site.submissions}`;
  return send({ source: "127.0.50.1", from: LOGIN, to: "office@partner.example", subject, url, options: ["--user", `${LOGIN}:${password}`] });
}

async function deliver(message) {
  assert.match(send({ source: "127.0.31.7", ...message }), /250 2\.6\.0/);
  await arrival(message.subject);
}

const rows = (file) => fs.readFileSync(file, "utf8").trimEnd().split("\r\n").slice(1);

/** Name, role, clicks and steps of each task. */
const TASKS = [
  ["an administrator leaves", "admin", 3, async (person, browser) => {
    const leaver = new Person((await invited(browser, "bert", "admin", options)).page, way);
    await leaver.page.goto("/change/new-token?name=nightly&role=admin&expires=never&step=review");
    await leaver.press("button", /^Create token/);
    const token = await leaver.page.innerText("#token");
    assert.equal(await answerTo(person.page, token), 200);

    await person.press("link", /^People/);
    inRow(person, "bert");
    await person.press("link", /^Remove/);
    await person.sees("Token nightly (admin), made by bert, would end");
    await person.press("button", /^Remove user bert/);
    await person.sees("Token nightly (admin), made by bert, has ended");

    assert.equal(await answerTo(person.page, token), 401);
    assert.deepEqual(ctl("api-token", "list").administrators, []);
    await leaver.page.goto("/queue");
    await leaver.sees("Sign in");
    await deliver({ to: "office@partner.example", subject: "After the farewell" });
  }],
  ["a device's password has leaked", "admin", 5, async (person) => {
    const leaked = ctl("credential", "create", LOGIN, "--sender", LOGIN, "--generate").password;
    assert.match(sendWith(leaked, "Before the leak"), /250 2\.6\.0/);

    await person.press("link", /^Receiving/);
    await person.press("link", "Device logins");
    inRow(person, LOGIN);
    await person.press("link", /^New password/);
    await person.press("link", /^It has leaked/);
    await person.press("button", /^Make a new password/);
    const password = await person.page.innerText("#password");

    assert.match(sendWith(leaked, "By the thief"), /535 5\.7\./);
    assert.match(sendWith(password, "With the new password"), /250 2\.6\.0/);
    await arrival("With the new password");
    assert.equal(ctl("credential", "show", LOGIN).secrets.length, 1);
  }],
  ["all mail of one person is listed", "viewer", 2, async (person) => {
    await deliver({ to: ANNA, subject: "Invoice 4711" });
    await deliver({ from: ANNA, to: "office@partner.example", subject: "Scan of the lease" });
    await deliver({ to: "bernd.berg@corp.example", subject: "Of another person" });
    const traced = ["--recipient", "--sender"].flatMap((option) => ctl("message", "trace", option, ANNA).messages);
    assert.equal(traced.length, 2);

    await person.search("Berg Anna");
    await person.sees("Invoice 4711", "Scan of the lease");
    const file = rows(await person.download("link", "CSV of messages"));
    assert.deepEqual(traced.map(({ id }) => file.filter((row) => row.includes(id)).length), [1, 1]);
    assert.equal(file.length, 2);
  }],
  ["an auditor asks who exported what", "admin", 4, async (person) => {
    const { actions } = ctl("audit", "--action", "export", "--who", "a-viewer");
    assert.deepEqual(actions.map(({ count }) => count), [2]);

    await person.press("link", /^People/);
    await person.press("link", /^Audit$/);
    await person.type("Action, such as delete", "export");
    await person.press("button", "Filter");
    await person.sees("a-viewer", "messages.csv", "Berg Anna", "nightly", "backup create");
    const file = rows(await person.download("link", "CSV"));
    assert.ok(file.some((row) => row.includes("a-viewer") && row.endsWith(",2")), file.join("\n"));
    assert.match(ctl("audit", "--action", "export", "--who", "a-admin").actions[0].filter, /audit\.csv/);
  }],
];

async function main() {
  const [browser, tabs] = [await launch(), {}];
  for (const [name, role, clicks, steps] of TASKS) {
    await check(`${way}: ${name}`, async () => {
      const { page, faults } = (tabs[role] ??= await invited(browser, `a-${role}`, role, options));
      await new Person(page, way).does((person) => steps(person, browser), clicks);
      assert.deepEqual(faults, []);
    });
  }
  await browser.close();
}

main();
