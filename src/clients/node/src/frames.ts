const LINE_BYTES = 64 << 10;
const HEADER = /^\+(\S+) (\d+) (\d+) (\d+) (\d+)$/;

export interface Frame {
  kind: string;
  consumed: number;
  more: boolean;
  state: Buffer;
  data: Buffer;
}

/** A RESP array of ASCII words, and then `last`. */
export function message(words: string[], last: Buffer): Buffer {
  let head = `*${words.length + 1}\r\n`;
  for (const word of words) head += `$${word.length}\r\n${word}\r\n`;
  head += `$${last.length}\r\n`;
  const bytes = Buffer.allocUnsafe(head.length + last.length + 2);
  bytes.write(head, "latin1");
  bytes.set(last, head.length);
  bytes.writeUInt16BE(0x0d0a, bytes.length - 2);
  return bytes;
}

/** A queue of bytes that copies them only when they are needed in one piece. */
export class Bytes {
  length = 0;
  #chunks: Buffer[] = [];

  add(chunk: Buffer): void {
    this.#chunks.push(chunk);
    this.length += chunk.length;
  }

  all(): Buffer {
    if (this.#chunks.length !== 1) this.#chunks = [Buffer.concat(this.#chunks)];
    return this.#chunks[0];
  }

  remove(count: number): void {
    if (count === 0) return;
    this.#chunks = count < this.length ? [this.all().subarray(count)] : [];
    this.length = Math.max(this.length - count, 0);
  }
}

/** The input of one TCP connection. */
export class Frames extends Bytes {
  #needed = 1;

  /** The next whole frame, or the next line if it begins none. */
  next(): Frame | string | undefined {
    if (this.length < this.#needed) return undefined;
    const bytes = this.all();
    const start = bytes.indexOf(0x0a) + 1;
    if (start === 0) return bytes.length > LINE_BYTES ? "-the reply is not from a Quorate node" : undefined;
    const line = bytes.toString("utf8", 0, start - 2);
    const header = HEADER.exec(line);
    const middle = start + Number(header?.[4] ?? 0);
    const end = middle + Number(header?.[5] ?? 0);
    this.#needed = end;
    if (bytes.length < end) return undefined;
    this.#needed = 1;
    this.remove(end);
    if (!header) return line;
    const [, kind, consumed, more] = header;
    return {
      kind,
      consumed: Number(consumed),
      more: more === "1",
      state: bytes.subarray(start, middle),
      data: bytes.subarray(middle, end),
    };
  }
}
