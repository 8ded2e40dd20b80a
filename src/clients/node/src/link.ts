import type { Socket } from "node:net";
import type { Cluster } from "./cluster";
import { type Frame, Frames, message } from "./frames";
import { releaseAll } from "./holds";

export const SILENCE_MS = 3000;
export const PAUSE_MS = 100;
export const PIECE_BYTES = 512 << 10;
const NOT_YET = /^-(CLUSTERDOWN|LOADING|TRYAGAIN)\b/;

/** How a client reaches its nodes. */
export interface Route {
  cluster: Cluster;
  /** For how many milliseconds it tries. */
  deadline: number;
  dial(address: string): Socket;
}

/** What a node needs to take up a session. */
export interface Step {
  session: string;
  number: number;
  state: Buffer;
  sent: Buffer;
}

interface Listener {
  /** The node belongs to the cluster. */
  onGreeted(): void;
  onFrame(frame: Frame): void;
  /** No byte has moved for a while. Returns whether that is in order. */
  onSilence(): boolean;
  /** The link is closed now. */
  onFailure(cause: string, isSilent: boolean): void;
}

/** One TCP connection to a node: its greeting, its frames and its limit for silence. */
export class Link {
  readonly #cluster: Cluster;
  readonly #address: string;
  readonly #listener: Listener;
  readonly #frames = new Frames();
  readonly #tcp?: Socket;
  #isClosed = false;
  /** Takes the line that the node owes. There is none once frames are due. */
  #onLine?: (line: string) => void = this.#greet;

  constructor({ cluster, dial }: Route, address: string, listener: Listener, greetingMs = SILENCE_MS) {
    this.#cluster = cluster;
    this.#address = address;
    this.#listener = listener;
    let tcp: Socket;
    try {
      tcp = dial(address);
    } catch (error) {
      process.nextTick(() => this.#fail(String(error)));
      return;
    }
    this.#tcp = tcp;
    tcp.on("error", (error: NodeJS.ErrnoException) => this.#fail(error.message || String(error.code), error.code === "ETIMEDOUT"));
    tcp.on("close", () => this.#fail("the node has closed the connection"));
    tcp.on("timeout", () => {
      if (listener.onSilence()) return;
      // If the application has blocked the event loop, timers run before the waiting replies are read.
      const moved = tcp.bytesRead + tcp.bytesWritten;
      setImmediate(() => moved === tcp.bytesRead + tcp.bytesWritten && this.#fail(`silent for ${tcp.timeout} ms`, true));
    });
    tcp.on("data", (chunk: Buffer) => this.#receive(chunk));
    tcp.setTimeout(greetingMs);
    // An earlier write would count as progress, and double the time limit.
    tcp.once("encrypted" in tcp ? "secureConnect" : "connect", () => this.send("HELLO", Buffer.from("RESUMABLE")));
  }

  get isWritable(): boolean {
    return this.#tcp?.writable ?? false;
  }

  send(kind: string, bytes: Buffer): void {
    if (this.#tcp?.writable) this.#tcp.write(message([kind], bytes));
  }

  /** Sends RESUME, and `sent` with `last` as the name of its last piece. */
  resume({ session, number, state, sent }: Step, last: "STEP" | "ABANDON"): void {
    this.#tcp?.cork();
    this.#tcp?.write(message(["RESUME", session, String(number)], state));
    this.send("PART", Buffer.alloc(0)); // makes the node refuse a bare BEGIN
    let rest = sent;
    for (; rest.length > PIECE_BYTES; rest = rest.subarray(PIECE_BYTES)) this.send("PART", rest.subarray(0, PIECE_BYTES));
    this.send(last, rest);
    this.#tcp?.uncork();
  }

  keepProcessAlive(keeps: boolean): void {
    if (keeps) this.#tcp?.ref();
    else this.#tcp?.unref();
  }

  /** The node then closes its side, which counts as a failure. */
  end(): void {
    this.#tcp?.end();
  }

  /** The listener hears nothing more. */
  close(): void {
    this.#isClosed = true;
    this.#tcp?.destroy();
  }

  #receive(chunk: Buffer): void {
    this.#frames.add(chunk);
    for (let next = this.#frames.next(); next !== undefined && !this.#isClosed; next = this.#frames.next()) {
      if (typeof next === "string") (this.#onLine ?? this.#refuse).call(this, next);
      else if (this.#onLine) this.#fail("the reply is not from a Quorate node");
      else this.#listener.onFrame(next);
    }
  }

  #refuse(line: string): void {
    if (NOT_YET.test(line)) this.#cluster.hasAnswered = true;
    this.#fail(line.replace(/^-/, ""));
  }

  #greet(line: string): void {
    if (!line.startsWith("+")) {
      this.#refuse(line);
      return;
    }
    const theirs = line.slice(1);
    this.#cluster.hasAnswered = true;
    this.#cluster.id ??= theirs;
    const ours = this.#cluster.id;
    if (theirs === ours) {
      this.#onLine = undefined;
      this.#tcp?.setTimeout(SILENCE_MS);
      this.#listener.onGreeted();
    } else if (this.#cluster.given.includes(this.#address)) {
      this.#onLine = (answer) => this.#meet(theirs, ours, answer === "+OK");
      this.send("REPLACES", Buffer.from(ours));
    } else {
      this.#meet(theirs, ours, false);
    }
  }

  #meet(theirs: string, ours: string, hasReplaced: boolean): void {
    if (hasReplaced && this.#cluster.id === ours) {
      this.#cluster.id = theirs;
      this.#cluster.learnt = [];
      this.#cluster.preferred = this.#address;
      releaseAll(ours);
    }
    this.#fail(`it belongs to cluster ${theirs}, ${hasReplaced ? "which has replaced" : "not to"} ${ours}`);
  }

  #fail(cause: string, isSilent = false): void {
    if (this.#isClosed) return;
    this.close();
    this.#listener.onFailure(cause, isSilent);
  }
}
