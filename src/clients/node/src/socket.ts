import { randomBytes } from "node:crypto";
import { Duplex } from "node:stream";
import { abandon, FORGET_MS } from "./abandon";
import { countWhole, firstBlocking, firstWrite } from "./commands";
import { Bytes, type Frame } from "./frames";
import { Hold, holdsBefore, waiters } from "./holds";
import { Link, PAUSE_MS, PIECE_BYTES, type Route, type Step } from "./link";

const QUIT: Buffer = Buffer.from("*1\r\n$4\r\nQUIT\r\n");
const EMPTY: Buffer = Buffer.alloc(0);
const KEPT_BYTES = 1 << 20;
const HELD = "an abandoned write of this process may still run, and no node has settled it; later writes were not sent";

export interface Ending {
  /** The open step, if its outcome is unknown. */
  id?: string;
  /** How many of the commands without a reply that step takes. The writes behind them have not run. */
  taken?: number;
  /** Missing if the library itself has closed the socket. */
  reason?: string;
  /** No node has ever answered, and no address has one. */
  isRefused?: boolean;
}

export interface Owner {
  /** Whatever has been written so far may reach a node from now on. */
  onStep(): void;
  /** No more replies will come. */
  onGiveUp(ending: Ending): void;
}

/** The client's side of Quorate's docs/resumable.md, with what ioredis needs of a `net.Socket`. */
export class ResumableSocket extends Duplex {
  connecting = true;
  readonly #route: Route;
  readonly #owner: Owner;
  readonly #session = randomBytes(16).toString("hex");
  readonly #sent = new Bytes();
  readonly #queued = new Bytes();
  /** The end of `#queued`. Encoding many commands at once is cheaper. */
  #text = "";
  #number = 1;
  #state = EMPTY;
  /** The whole commands in so many first bytes of `#sent` have their replies. They are an open transaction. */
  #answered = 0;
  /** The bytes of `#sent` that the open step takes, if it leaves writes behind. */
  #taken?: number;
  /** What TAKES and HOLD have said, until the next DONE. */
  #outlook: { taken?: number; failedState?: Buffer } = {};
  /** Replies that wait until the commands behind a failure are refused. */
  readonly #kept = new Bytes();
  #isBehindFailure = false;
  /** The cluster that has the session. Empty until a node has greeted. */
  #clusterId = "";
  #address: string;
  #link?: Link;
  #phase: "greeting" | "resuming" | "stepping" | "gathering" | "idle" | "quitting" | "ended" = "greeting";
  /** A step that may run commands of `#sent` is open. That stays so during a failover. */
  #isOpen = false;
  /** Since the last DONE. */
  #failures = 0;
  #failedAt = 0;
  /** The latest failures in a row that were no silence. */
  #refusals = 0;
  #ending: Ending = {};
  #mayAbandon = true;
  #pause?: NodeJS.Timeout;
  /** Keeps back other connections' writes while this one closes. */
  #hold?: Hold;
  /** The deadline of a write that waits for other connections' holds. */
  #heldLimit?: NodeJS.Timeout;
  #keepsProcessAlive = true;

  constructor(route: Route, owner: Owner) {
    super({ decodeStrings: false });
    this.#route = route;
    this.#owner = owner;
    this.#address = route.cluster.preferred;
    this.#pause = setTimeout(() => this.#dial());
  }

  // The route sets these two for each TCP connection.
  setNoDelay = () => this;
  setKeepAlive = () => this;

  ref(): this {
    this.#keepsProcessAlive = true;
    this.#link?.keepProcessAlive(true);
    this.#pause?.ref();
    return this;
  }

  unref(): this {
    this.#keepsProcessAlive = false;
    this.#link?.keepProcessAlive(false);
    this.#pause?.unref();
    return this;
  }

  /** Makes new connections begin at another node than this one's. */
  distrustNode(): void {
    const { cluster } = this.#route;
    if (cluster.preferred === this.#address) cluster.preferred = cluster.after(this.#address);
  }

  /** The library has written QUIT. For up to `ms`, later writes of other connections wait for the ones before it. */
  expectClose(ms: number): void {
    const pending = this.#pending();
    if (firstBlocking(pending) === undefined) this.#holdOthers(pending)?.releaseAfter(ms);
  }

  override _read(): void {}

  override _write(chunk: Buffer | string, _encoding: string, done: () => void): void {
    if (typeof chunk === "string" && this.#text.length + chunk.length < PIECE_BYTES) {
      this.#text += chunk;
    } else {
      this.#encodeText();
      this.#queued.add(typeof chunk === "string" ? Buffer.from(chunk) : chunk);
    }
    this.#proceed();
    done();
  }

  /** What was written still runs, as on a plain socket, up to a command that blocks. ioredis destroys us after `disconnectTimeout`. */
  override _final(done: () => void): void {
    done();
    const pending = this.#pending();
    const end = firstBlocking(pending) ?? pending.length;
    if (this.#phase === "greeting" || this.#phase === "resuming" || end < this.#sent.length) {
      this.destroy();
      return;
    }
    this.#queued.remove(this.#queued.length);
    this.#queued.add(pending.subarray(this.#sent.length, end));
    this.#holdOthers(pending.subarray(0, end))?.releaseAfter(FORGET_MS);
    this.#proceed();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearTimeout(this.#pause);
    clearTimeout(this.#heldLimit);
    waiters.delete(this.#wake);
    this.#sayQuit();
    this.#drop();
    const isUnknown = this.#phase !== "ended" && this.#isOpen && firstWrite(this.#sent.all()) !== undefined;
    const hold = isUnknown && this.#mayAbandon && !this.#isReplaced() ? this.#holdOthers(this.#sent.all()) : undefined;
    if (hold) abandon(this.#route, this.#clusterId, this.#step(), this.#address, hold);
    else this.#hold?.release();
    this.#deliver(EMPTY);
    if (this.#phase !== "ended") this.#owner.onGiveUp({ ...this.#ending, ...(isUnknown && this.#inDoubt()) });
    done(error);
  }

  #inDoubt(): Ending {
    const sent = this.#sent.all();
    const taken = countWhole(sent.subarray(0, this.#taken)) - countWhole(sent.subarray(0, this.#answered));
    return { id: `${this.#session}-${this.#number}`, taken };
  }

  /** `push` might buffer the data, but the owner must know at any time which commands have their replies. */
  #deliver(data: Buffer): void {
    const all = this.#kept.length > 0 ? Buffer.concat([this.#kept.all(), data]) : data;
    this.#kept.remove(this.#kept.length);
    if (all.length > 0) this.emit("data", all);
  }

  #step(): Step {
    return { session: this.#session, number: this.#number, state: this.#state, sent: this.#sent.all() };
  }

  #isReplaced(): boolean {
    return this.#clusterId !== "" && this.#clusterId !== this.#route.cluster.id;
  }

  #encodeText(): void {
    if (this.#text) this.#queued.add(Buffer.from(this.#text));
    this.#text = "";
  }

  /** All that no node has consumed. It begins with a command. */
  #pending(): Buffer {
    this.#encodeText();
    return this.#sent.length > 0 ? Buffer.concat([this.#sent.all(), this.#queued.all()]) : this.#queued.all();
  }

  #holdOthers(commands: Buffer): Hold | undefined {
    if (firstWrite(commands) === undefined) return undefined;
    if (!this.#hold || this.#hold.isReleased) this.#hold = new Hold(this.#clusterId);
    return this.#hold;
  }

  /** A step waits for the end of this turn of the event loop, so that it also gets the commands of those who have just got replies. */
  #proceed(): void {
    if (this.#phase !== "idle") return;
    if (!this.#text && this.#queued.length === 0) {
      if (!this.writableEnded) return;
      this.#hold?.release();
      this.#sayQuit();
      this.#link?.end();
    } else if (!this.#heldLimit || !waiters.has(this.#wake)) {
      this.#phase = "gathering";
      setImmediate(() => this.#openStep());
    }
  }

  readonly #wake = (): void => this.#proceed();

  /** Otherwise the cluster keeps the last replies for a retry. The library has not sent this, and must not get its reply. */
  #sayQuit(): void {
    if (this.#phase !== "idle" || this.#sent.length > 0 || !this.#link?.isWritable) return;
    this.#phase = "quitting";
    this.#link.send("STEP", QUIT);
  }

  /** How many bytes of `#queued` the next step may take. If that is none, waits for the holds that are in the way. */
  #admit(): number {
    const holds = holdsBefore(this.#clusterId, this.#hold);
    const write = holds && firstWrite(this.#pending());
    if (!holds || write === undefined) return PIECE_BYTES;
    if (write > this.#sent.length) return Math.min(write - this.#sent.length, PIECE_BYTES);
    this.#heldLimit ??= setTimeout(() => this.#giveUp({ reason: HELD }), Math.min(this.#route.deadline, FORGET_MS)).unref();
    waiters.add(this.#wake);
    for (const hold of holds) hold.settle?.(this.#route);
    return 0;
  }

  #openStep(): void {
    if (this.#phase !== "gathering" || !this.#link) return;
    const size = this.#admit();
    if (size === 0) {
      this.#phase = "idle";
      return;
    }
    clearTimeout(this.#heldLimit);
    this.#heldLimit = undefined;
    if (this.#queued.length < PIECE_BYTES) this.#encodeText();
    const piece = this.#queued.all().subarray(0, size);
    this.#queued.remove(piece.length);
    this.#sent.add(piece);
    this.#phase = "stepping";
    this.#isOpen = true;
    this.#owner.onStep();
    this.#link.send("STEP", piece);
  }

  #dial(): void {
    this.#link = new Link(this.#route, this.#address, {
      onGreeted: () => this.#resume(),
      onFrame: (frame) => this.#take(frame),
      onSilence: () => this.#probe(),
      onFailure: (cause, isSilent) => this.#fail(cause, isSilent),
    });
    this.#link.keepProcessAlive(this.#keepsProcessAlive);
  }

  /** Otherwise a subscriber would never miss a node that hangs. Returns whether the node owed nothing. */
  #probe(): boolean {
    if ((this.#phase !== "idle" && this.#phase !== "gathering") || !this.#link?.isWritable) return false;
    this.#phase = "stepping";
    this.#link.send("STEP", EMPTY);
    return true;
  }

  #resume(): void {
    if (this.#isReplaced()) {
      this.#giveUpReplaced();
      return;
    }
    this.#clusterId = this.#route.cluster.id ?? "";
    this.#phase = "resuming";
    this.#link?.resume(this.#step(), "STEP");
  }

  #take(frame: Frame): void {
    const { kind, data } = frame;
    if (this.#phase === "quitting") return;
    if (kind === "TAKES") this.#outlook.taken = frame.consumed;
    if (kind === "HOLD") this.#outlook.failedState = Buffer.from(frame.state);
    if (kind === "DONE") this.#endStep(frame);
    // Before the data, since its reader may close the socket.
    if (kind === "END") this.#phase = "ended";
    if (kind === "DONE" || kind === "PUSH" || kind === "END") {
      if (this.#isBehindFailure && kind !== "END" && this.#kept.length + data.length <= KEPT_BYTES) this.#kept.add(data);
      else this.#deliver(data);
    }
    if (kind === "NODES" && !this.#isReplaced()) this.#route.cluster.learnt = data.toString().split(" ").filter(Boolean);
    if (kind === "END") this.destroy();
    if (kind === "FAIL") {
      this.#mayAbandon = false;
      this.#giveUp({ reason: `${this.#address}: ${data}` });
    }
  }

  #endStep({ consumed, more, state }: Frame): void {
    this.#number += 1;
    this.#sent.remove(consumed);
    if (state.length > 0) this.#state = Buffer.from(state);
    // A step that leaves a transaction open takes all commands.
    this.#answered = more ? Math.max(this.#answered - consumed, 0) : this.#sent.length;
    this.#takeOutlook(more || this.#text !== "" || this.#queued.length > 0);
    if (this.#phase === "resuming") this.#route.cluster.preferred = this.#address;
    this.#failures = 0;
    this.#isOpen = more;
    this.#phase = more ? "stepping" : "idle";
    if (more) this.#link?.send("STEP", EMPTY);
    this.#proceed();
    if (this.connecting) {
      this.connecting = false;
      this.emit("connect");
      this.emit("secureConnect");
    }
  }

  #takeOutlook(hasMore: boolean): void {
    const { taken, failedState } = this.#outlook;
    this.#outlook = {};
    this.#taken = taken;
    this.#isBehindFailure = hasMore && failedState !== undefined;
    if (!hasMore || !failedState) return;
    this.#state = failedState;
    this.#link?.send("BEHIND", EMPTY);
  }

  #drop(): void {
    this.#outlook = {};
    this.#link?.close();
    this.#link = undefined;
  }

  #fail(cause: string, isSilent: boolean): void {
    this.#drop();
    this.#phase = "greeting";
    if (this.#failures++ === 0) this.#failedAt = performance.now();
    this.#refusals = isSilent ? 0 : this.#refusals + 1;
    const { cluster, deadline } = this.#route;
    const isRefused = !cluster.hasAnswered && this.#refusals >= cluster.given.length;
    if (this.writableEnded) {
      this.destroy();
    } else if (this.#isReplaced()) {
      this.#giveUpReplaced();
    } else if (isRefused || performance.now() - this.#failedAt >= deadline) {
      this.#giveUp({
        reason: `no node of the cluster can serve; check the addresses and the nodes. ${this.#address}: ${cause}`,
        isRefused,
      });
    } else {
      this.#address = cluster.after(this.#address);
      this.#pause = setTimeout(() => this.#dial(), this.#failures > 1 ? PAUSE_MS : 0);
      if (!this.#keepsProcessAlive) this.#pause.unref();
    }
  }

  #giveUpReplaced(): void {
    this.#giveUp({ reason: `cluster ${this.#route.cluster.id} has replaced ${this.#clusterId}; the next connection goes there` });
  }

  #giveUp(ending: Ending): void {
    this.#ending = ending;
    this.destroy();
  }
}
