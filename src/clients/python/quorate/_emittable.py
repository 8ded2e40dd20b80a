"""Which commands can be emitted: those that write data, and PUBLISH."""

from ._errors import NotEmittableError
from ._reads import READS

# Includes all that the relay forbids.
_OF_CONNECTION_OR_SERVER = b"""
ACL ASKING AUTH BEGIN BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMIT CONFIG DEBUG DISCARD EXEC FEED FUNCTION HELLO MODULE MONITOR MULTI
PSUBSCRIBE PSYNC PUNSUBSCRIBE QUIT QUORATE READONLY READWRITE REPLCONF RESET ROLLBACK SAVE SCRIPT SELECT SENTINEL SHUTDOWN SSUBSCRIBE
SUBSCRIBE SUNSUBSCRIBE SYNC TXN UNSUBSCRIBE UNWATCH WAIT WAITAOF WATCH
"""
_OTHER_READS = b"COMMAND ECHO INFO JSON.DEBUG LASTSAVE LATENCY MEMORY OBJECT PUBSUB ROLE SLOWLOG TIME XINFO"
_REASONS = {
    **dict.fromkeys([*READS, *_OTHER_READS.split()], "it only reads, and emitted commands have no replies"),
    **dict.fromkeys(_OF_CONNECTION_OR_SERVER.split(), "it acts on the connection or the server"),
}


def check(name: bytes) -> None:
    if reason := _REASONS.get(name.upper()):
        raise NotEmittableError(f"{name.upper().decode()} can't be emitted, since {reason}. Send it with an ordinary client")
