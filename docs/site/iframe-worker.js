// Starts the theme's search. Without a script of this name, the offline plugin loads a script from unpkg.com.

window.Worker = class extends Worker {
  /** Browsers start no worker from a file: URL. hooks.py provides the worker's source. */
  constructor() {
    super(URL.createObjectURL(new Blob([window.searchWorkerSource])));
  }

  /** Hyphens and colons are operators of the search, so that a pasted flag or error would find nothing. */
  postMessage(message) {
    const isQuery = typeof message.data === "string";
    super.postMessage(isQuery ? { ...message, data: message.data.replace(/[-:]+/g, " ") } : message);
  }
};
