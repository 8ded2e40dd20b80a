import { randomBytes } from "node:crypto";
import type { Socket } from "node:net";
import { Duplex } from "node:stream";
import type { Cluster } from "./cluster";
import { Bytes, type Frame, Frames, message } from "./frames";

const SILENCE_MS = 3000;
const PAUSE_MS = 100;
const PIECE_BYTES = 512 << 10;
const QUIT: Buffer = Buffer.from("*1\r\n$4\r\nQUIT\r\n");
const EMPTY: Buffer = Buffer.alloc(0);

export interface Owner {
  dial(address: string): Socket;
  /** Whatever has been written so far may reach a node from now on. */
  onStep(): void;
  /** No more replies will come. `id` is there if the outcome is unknown, and `reason` unless the library itself has closed the socket. */
  onGiveUp(id?: string, reason?: string): void;
}

/** The client's side of Quorate's docs/resumable.md, with what ioredis needs of a `net.Socket`. */
export class ResumableSocket extends Duplex {
  connecting = true;
  readonly #cluster: Cluster;
  readonly #deadline: number;
  readonly #owner: Owner;
  readonly #session = randomBytes(16).toString("hex");
  readonly #sent = new Bytes();
  readonly #queued = new Bytes();
  /** The end of `#queued`. Encoding many commands at once is cheaper. */
  #text = "";
  #number = 1;
  #state = EMPTY;
  #address: string;
  #tcp?: Socket;
  #phase: "greeting" | "resuming" | "stepping" | "gathering" | "idle" | "quitting" | "ended" = "greeting";
  /** Since the last DONE. */
  #failures = 0;
  #failedAt = 0;
  #reason?: string;
  #pause?: NodeJS.Timeout;
  #keepsProcessAlive = true;

  constructor(cluster: Cluster, deadline: number, owner: Owner) {
    super({ decodeStrings: false });
    this.#cluster = cluster;
    this.#deadline = deadline;
    this.#owner = owner;
    this.#address = cluster.workedLast;
    this.#pause = setTimeout(() => this.#dial());
  }

  // The owner sets these two for each TCP connection.
  setNoDelay = () => this;
  setKeepAlive = () => this;

  ref(): this {
    this.#keepsProcessAlive = true;
    this.#tcp?.ref();
    this.#pause?.ref();
    return this;
  }

  unref(): this {
    this.#keepsProcessAlive = false;
    this.#tcp?.unref();
    this.#pause?.unref();
    return this;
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

  override _final(done: () => void): void {
    done();
    if (this.#phase === "greeting" || this.#phase === "resuming") this.destroy();
    else this.#proceed();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    clearTimeout(this.#pause);
    this.#sayQuit();
    this.#drop();
    if (this.#phase !== "ended") this.#owner.onGiveUp(this.#sent.length > 0 ? `${this.#session}-${this.#number}` : undefined, this.#reason);
    done(error);
  }

  #encodeText(): void {
    if (this.#text) this.#queued.add(Buffer.from(this.#text));
    this.#text = "";
  }

  /** A step waits for the end of this turn of the event loop, so that it also gets the commands of those who have just got replies. */
  #proceed(): void {
    if (!this.#text && this.#queued.length === 0) {
      if (!this.writableEnded) return;
      this.#sayQuit();
      this.#tcp?.end();
    } else if (this.#phase === "idle") {
      this.#phase = "gathering";
      setImmediate(() => this.#openStep());
    }
  }

  /** Otherwise the cluster keeps the last replies for a retry. The library has not sent this, and must not get its reply. */
  #sayQuit(): void {
    if (this.#phase !== "idle" || this.#sent.length > 0 || !this.#tcp?.writable) return;
    this.#phase = "quitting";
    this.#tcp.write(message(["STEP"], QUIT));
  }

  #openStep(): void {
    if (this.#phase !== "gathering" || !this.#tcp) return;
    if (this.#queued.length < PIECE_BYTES) this.#encodeText();
    const piece = this.#queued.all().subarray(0, PIECE_BYTES);
    this.#queued.remove(piece.length);
    this.#sent.add(piece);
    this.#phase = "stepping";
    this.#owner.onStep();
    this.#tcp.write(message(["STEP"], piece));
    this.#proceed();
  }

  #dial(): void {
    let tcp: Socket;
    try {
      tcp = this.#owner.dial(this.#address);
    } catch (error) {
      this.#fail(String(error));
      return;
    }
    this.#tcp = this.#keepsProcessAlive ? tcp : tcp.unref();
    const frames = new Frames();
    const fail = (cause: string) => this.#tcp === tcp && this.#fail(cause);
    tcp.on("error", (error: NodeJS.ErrnoException) => fail(error.message || String(error.code)));
    tcp.on("close", () => fail("the node has closed the connection"));
    tcp.on("timeout", () => {
      if (this.#phase === "idle" && tcp.writable) {
        // Otherwise a subscriber would never miss a node that hangs.
        this.#phase = "stepping";
        tcp.write(message(["STEP"], EMPTY));
        return;
      }
      if (this.#phase === "gathering") return;
      // If the application has blocked the event loop, timers run before the waiting replies are read.
      const moved = tcp.bytesRead + tcp.bytesWritten;
      setImmediate(() => moved === tcp.bytesRead + tcp.bytesWritten && fail(`silent for ${SILENCE_MS} ms`));
    });
    tcp.on("data", (chunk: Buffer) => {
      frames.add(chunk);
      for (let next = frames.next(); next !== undefined && this.#tcp === tcp; next = frames.next()) {
        if (typeof next === "string") this.#greet(tcp, next);
        else if (this.#phase === "greeting") fail("the reply is not from a Quorate node");
        else this.#take(tcp, next);
      }
    });
    tcp.setTimeout(SILENCE_MS);
    // An earlier write would count as progress, and double the time limit.
    tcp.once("encrypted" in tcp ? "secureConnect" : "connect", () => tcp.write(message(["HELLO"], Buffer.from("RESUMABLE"))));
  }

  #greet(tcp: Socket, line: string): void {
    if (this.#phase !== "greeting" || !line.startsWith("+")) {
      this.#fail(line.replace(/^-/, ""));
      return;
    }
    this.#cluster.id ??= line.slice(1);
    if (this.#cluster.id !== line.slice(1)) {
      this.#fail(`it belongs to cluster ${line.slice(1)}, not to ${this.#cluster.id}`);
      return;
    }
    this.#phase = "resuming";
    tcp.cork();
    tcp.write(message(["RESUME", this.#session, String(this.#number)], this.#state));
    let rest = this.#sent.all();
    for (; rest.length > PIECE_BYTES; rest = rest.subarray(PIECE_BYTES)) tcp.write(message(["PART"], rest.subarray(0, PIECE_BYTES)));
    tcp.write(message(["STEP"], rest));
    tcp.uncork();
  }

  #take(tcp: Socket, frame: Frame): void {
    const { kind, data } = frame;
    if (this.#phase === "quitting") return;
    if (kind === "DONE") this.#endStep(tcp, frame);
    // `push` might buffer the data, but the owner must know at any time which commands have their replies.
    if (data.length > 0 && (kind === "DONE" || kind === "PUSH" || kind === "END")) this.emit("data", data);
    if (kind === "NODES") this.#cluster.learnt = data.toString().split(" ").filter(Boolean);
    if (kind === "FAIL") this.#giveUp(`${this.#address}: ${data}`);
    if (kind === "END") {
      this.#phase = "ended";
      this.destroy();
    }
  }

  #endStep(tcp: Socket, { consumed, more, state }: Frame): void {
    this.#number += 1;
    this.#sent.remove(consumed);
    if (state.length > 0) this.#state = Buffer.from(state);
    if (this.#phase === "resuming") this.#cluster.workedLast = this.#address;
    this.#failures = 0;
    this.#phase = more ? "stepping" : "idle";
    if (more && tcp.writable) tcp.write(message(["STEP"], EMPTY));
    this.#proceed();
    if (this.connecting) {
      this.connecting = false;
      this.emit("connect");
      this.emit("secureConnect");
    }
  }

  #drop(): void {
    this.#tcp?.destroy();
    this.#tcp = undefined;
  }

  #fail(cause: string): void {
    this.#drop();
    this.#phase = "greeting";
    if (this.#failures++ === 0) this.#failedAt = performance.now();
    const { id, given } = this.#cluster;
    if (this.writableEnded) {
      this.destroy();
    } else if (id === undefined ? this.#failures >= given.length : performance.now() - this.#failedAt >= this.#deadline) {
      this.#giveUp(`no node of the cluster can serve; check the addresses and the nodes. ${this.#address}: ${cause}`);
    } else {
      this.#address = this.#cluster.after(this.#address);
      this.#pause = setTimeout(() => this.#dial(), this.#failures > 1 ? PAUSE_MS : 0);
      if (!this.#keepsProcessAlive) this.#pause.unref();
    }
  }

  #giveUp(reason: string): void {
    this.#reason = reason;
    this.destroy();
  }
}
