// What clients of BullMQ need while nodes are killed.

export const pause = ms => new Promise(done => setTimeout(done, ms));

// While a node is down, commands fail. The library repeats them, so its error events are ignored.
export const quiet = thing => (thing.on('error', () => {}), thing);

// Repeats what failed because a node or a leader was missing, so only for what may be done more than once.
export async function again(what) {
  for (;;) {
    try {
      return await what();
    } catch (error) {
      if (!/UNKNOWN|TRYAGAIN|CLUSTERDOWN|READONLY|LOADING|connection close/.test(error.message)) throw error;
      await pause(100);
    }
  }
}
