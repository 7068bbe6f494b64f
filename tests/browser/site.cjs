// The cluster that tests/tests/system/console/browser.rs has started, and a browser for it.

const assert = require("node:assert/strict");
const { execFileSync, spawnSync } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { setTimeout: sleep } = require("node:timers/promises");
const { chromium } = require("playwright-core");

const site = JSON.parse(process.env.POSTHOUSE_SITE);

/** The JSON that a command of posthousectl prints. */
function ctl(...words) {
  const [program, ...first] = site.ctl;
  const { stdout, stderr } = spawnSync(program, [...first, ...words, "-o", "json"], { encoding: "utf8" });
  assert.ok(stdout, `${words}: ${stderr}`);
  return JSON.parse(stdout);
}

/** Sends a message by curl, and returns the dialogue. */
function send({ source, from = "scan@corp.example", to, subject, url = `smtp://${site.smtp}`, options = [] }) {
  const envelope = ["--interface", source, "--mail-from", from, "--mail-rcpt", to, "--cacert", site.authority];
  const input = `From: <${from}>\r\nSubject: ${subject}\r\n\r\nPage one.\r\n`;
  return spawnSync("curl", ["-sv4", url, ...envelope, ...options, "-T", "-"], { input, encoding: "utf8" }).stderr;
}

/** Waits until `find` returns something. */
async function until(what, find) {
  for (const end = Date.now() + 60_000; Date.now() < end; await sleep(200)) {
    const found = await find();
    if (found) return found;
  }
  throw new Error(`not within a minute: ${what}`);
}

function arrival(subject) {
  const has = (name) => fs.readFileSync(path.join(site.maildir, name), "utf8").includes(subject);
  return until(`"${subject}" arrives`, () => fs.readdirSync(site.maildir).some(has));
}

function launch() {
  // The same engine without a user interface takes much less processor time.
  const find = "command -v chromium-headless-shell || command -v chromium";
  const executablePath = execFileSync("sh", ["-c", find], { encoding: "utf8" }).trim();
  // The browser itself must not call its maker either.
  return chromium.launch({ executablePath, args: ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost"] });
}

/** A tab. `faults` collects errors of the script, violations of the policy, dialogs and requests to other hosts. */
async function tab(browser, options = {}) {
  const context = await browser.newContext({
    baseURL: site.origin,
    // The tests without a browser check the certificate.
    ignoreHTTPSErrors: true,
    viewport: { width: 1440, height: 900 },
    ...options,
  });
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("dialog", (dialog) => faults.push(`dialog: ${dialog.message()}`));
  page.on("console", (line) => /Content.Security.Policy/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => request.url().startsWith(site.origin) || faults.push(request.url()));
  return { page, faults };
}

/** A link that a command printed, for the name in the certificate. */
function link(...words) {
  const { pathname, hash } = new URL(ctl(...words).url);
  return site.origin + pathname + hash;
}

/** A tab of a new person, who has accepted an invitation. */
async function invited(browser, name, role, options = {}) {
  const opened = await tab(browser, options);
  const { page } = opened;
  const address = link("user", "invite", name, "--role", role);
  await page.goto(address);
  if (options.javaScriptEnabled === false) await page.getByLabel("The link of your invitation").fill(address);
  await page.getByLabel("New password").fill("a long enough password");
  await page.getByLabel("The same again").fill("a long enough password");
  await page.getByRole("button", { name: "Set the password" }).click();
  await page.getByRole("button", { name: "Sign out" }).waitFor();
  return opened;
}

/** Runs named checks one after another, also after a failure, and sets the exit code. */
async function check(name, work) {
  try {
    const began = Date.now();
    await work();
    console.log(`ok      ${name} (${Date.now() - began} ms)`);
  } catch (error) {
    console.log(`FAILED  ${name}\n${error.stack}`);
    process.exitCode = 1;
  }
}

module.exports = { arrival, check, ctl, invited, launch, link, send, site, tab, until };
