// A person at a page, in one of three ways: "mouse", "keyboard", or "no-script" with the mouse.

const assert = require("node:assert/strict");
const { until } = require("./site.cjs");

/** Works a page in one of the ways, and counts the clicks. Typing is free; Enter is a click. */
class Person {
  clicks = 0;

  constructor(page, way) {
    this.page = page;
    this.way = way;
    /** The part of the page that controls are looked for in. */
    this.part = page;
  }

  /** Does a task from the overview, within its clicks. An error gets the text of the page. */
  async does(steps, clicks) {
    this.page.setDefaultTimeout(40_000);
    await this.page.goto("/");
    try {
      await steps(this);
    } catch (error) {
      error.stack += `\n${this.page.url()}\n${await this.page.getByRole("main").innerText()}`;
      throw error;
    }
    assert.ok(this.clicks <= clicks, `${this.clicks} clicks of ${clicks}`);
  }

  async tabTo(control) {
    // As "Skip to the content" does, without an entry in the history.
    await control.evaluate((own) => {
      const main = own.closest("main");
      if (!main || main.contains(own.ownerDocument.activeElement)) return;
      main.tabIndex = -1;
      main.focus();
    });
    for (let presses = 0; presses < 300; presses++) {
      if (await control.evaluate((own) => own === own.ownerDocument.activeElement)) return;
      await this.page.keyboard.press("Tab");
    }
    throw new Error(`Tab does not reach ${control}`);
  }

  async leave(act) {
    await Promise.all([this.page.waitForEvent("load"), act()]);
    this.part = this.page;
  }

  /** Clicks a control, or goes to it and presses `key`. */
  async use(control, key = "Enter") {
    this.clicks++;
    if (this.way !== "keyboard") return control.click();
    await this.tabTo(control);
    return this.page.keyboard.press(key);
  }

  control(role, name) {
    return this.part.getByRole(role, { name }).first();
  }

  async press(role, name) {
    if (this.way === "keyboard") await this.tabTo(this.control(role, name));
    return this.leave(() => this.use(this.control(role, name)));
  }

  /** Opens a `details` element unless it is open, and goes on inside it. */
  async unfold(details) {
    if ((await details.getAttribute("open")) === null) await this.use(details.locator("summary").first());
    this.part = details;
  }

  async choose(name) {
    const radio = this.control("radio", name);
    if (this.way !== "keyboard") return this.use(radio);
    await this.use(this.part.getByRole("radio", { checked: true }), "ArrowDown");
    for (let presses = 0; presses < 9 && !(await radio.isChecked()); presses++) await this.page.keyboard.press("ArrowDown");
  }

  async upload(files) {
    const field = this.part.locator("input[type=file]").first();
    this.clicks++;
    if (this.way === "keyboard") await this.tabTo(field);
    await field.setInputFiles(files);
  }

  /** Returns the path of the file. */
  async download(role, name) {
    if (this.way === "keyboard") await this.tabTo(this.control(role, name));
    const [file] = await Promise.all([this.page.waitForEvent("download"), this.use(this.control(role, name))]);
    return file.path();
  }

  async type(name, text) {
    const field = this.part.getByRole("textbox", { name, exact: true });
    if (this.way === "keyboard") await this.tabTo(field);
    return field.fill(text);
  }

  async search(text) {
    if (this.way === "keyboard") await this.page.keyboard.type(`/${text}`);
    else await this.type("Search", text);
    this.clicks++;
    await this.leave(() => this.page.keyboard.press("Enter"));
  }

  async sees(...parts) {
    const text = await this.page.getByRole("main").innerText();
    for (const part of parts) assert.ok(text.includes(part), `no "${part}"`);
  }

  /** Waits for a text that the script brings by itself. Without script the person asks again. */
  waitsFor(part, again) {
    return until(part, async () => {
      if (this.way === "no-script") await again();
      return (await this.page.getByRole("main").innerText()).includes(part);
    });
  }
}

module.exports = { Person };
