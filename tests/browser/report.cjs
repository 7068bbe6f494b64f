// Prints the report of a month. With POSTHOUSE_SCREENSHOTS=DIR it saves the picture and the PDF file.

const assert = require("node:assert/strict");
const path = require("node:path");
const { check, invited, launch, until } = require("./site.cjs");

async function main() {
  const directory = process.env.POSTHOUSE_SCREENSHOTS;
  const browser = await launch();
  await check("the report prints on two A4 pages", async () => {
    const { page, faults } = await invited(browser, "it@corp.example", "admin");
    await until("all cards", () => page.goto("/reports").then(() => page.getByRole("heading", { name: "Top devices" }).count()));
    if (directory) await page.screenshot({ path: path.join(directory, "reports.png"), fullPage: true });
    const pdf = await page.pdf({ format: "A4", path: directory && path.join(directory, "reports.pdf") });
    assert.equal(pdf.toString("latin1").match(/\/Type \/Page\b/g).length, 2);
    assert.deepEqual(faults, []);
  });
  await browser.close();
}

void main();
