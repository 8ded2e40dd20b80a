/** Frameworks recognize their own `disconnect()` by this text of ioredis. */
export const CLOSED = "Connection is closed.";

/**
 * The command may or may not have run. `TXN STATUS` with `id` tells which.
 *
 * `id` is empty if a plain client of ioredis has lost its connection during the COMMIT of `runTransaction`.
 */
export class UnknownOutcomeError extends Error {
  override readonly name = "UnknownOutcomeError";

  constructor(
    readonly id: string,
    reason?: string,
  ) {
    const advice = id ? `ask TXN STATUS ${id}` : "look at the keys";
    super(reason ? `the outcome is unknown; ${advice} before you repeat a write. Last failure: ${reason}` : CLOSED);
  }
}

/** The command or job can't be part of a SQL transaction. Nothing was sent to PostgreSQL, so the transaction can go on. */
export class NotEmittableError extends Error {
  override readonly name = "NotEmittableError";
}
