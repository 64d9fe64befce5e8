// Repeats a request while the page is visible.

/** maxLoad limits the share of the time that a slow request takes, so that a large cluster is asked less often. */
const maxLoad = 0.25, maxPause = 30_000;

/** Poller runs one request at a time, so that a late response never replaces a newer one. */
export class Poller {
  #interval;
  #request;
  #timer = 0;
  #isRunning = false;
  /** @type {?number} the pause that was asked for during the running request */
  #nextPause = null;

  /**
   * @param {() => number} interval returns the pause between two requests, in milliseconds
   * @param {() => Promise<void>} request
   */
  constructor(interval, request) {
    this.#interval = interval;
    this.#request = request;
    document.addEventListener("visibilitychange", () => this.now());
  }

  /** Starts the next request as soon as possible. */
  now() {
    this.after(0);
  }

  /** @param {number} pause milliseconds until the next request */
  after(pause) {
    clearTimeout(this.#timer);
    if (this.#isRunning) this.#nextPause = pause;
    else this.#timer = setTimeout(() => this.#run(), pause);
  }

  async #run() {
    if (document.hidden) return;
    const start = performance.now();
    this.#isRunning = true;
    this.#nextPause = null;
    try {
      await this.#request();
    } finally {
      this.#isRunning = false;
      this.after(this.#nextPause ?? Math.max(this.#interval(), Math.min(maxPause, (performance.now() - start) / maxLoad)));
    }
  }
}
