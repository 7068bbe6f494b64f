// Starts the theme's search. Without a script of this name, the offline plugin loads a script from unpkg.com.

window.Worker = class extends Worker {
  /** Browsers start no worker from a file: URL. build.py provides the worker's source. */
  constructor() {
    super(URL.createObjectURL(new Blob([window.searchWorkerSource])));
  }
};
