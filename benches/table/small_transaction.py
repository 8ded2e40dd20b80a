"""The processor time of a file system's transaction: WATCH, two reads and five writes, with and without a common hash tag."""

from benches.harness.beside import Client
from benches.harness.cluster import Cluster
from benches.harness.peers import Figures, processor_us

FOLDERS, FILES = 4, 100


def create_file(client: Client, tag: str, folder: int, file: int) -> None:
    parent, entries = f"{tag}inode:top{folder}", f"{tag}dir:{folder}"
    for command in (f"WATCH {parent} {entries}", f"GET {parent}", f"HGET {entries} f{file}"):
        client.call(command)
    writes = [f"SET {tag}inode:{file} x", f"SET {parent} {file}", f"HSET {entries} f{file} {file}", f"INCRBY {tag}space 4096", f"INCR {tag}files"]
    if not client.pipeline(["MULTI", *writes, "EXEC"])[-1]:
        raise RuntimeError(f"the transaction on {entries} was aborted, although nobody else writes")


def cost_of_shards(cluster: Cluster) -> Figures:
    """Return the time without a tag, divided by that with one: for node 1, which has the one client, and for all nodes."""
    client = Client(cluster.port)
    spent = {tag: [0.0 for _ in cluster.nodes] for tag in ("", "{fs}")}
    for folder in range(FOLDERS):
        for tag, times in spent.items():
            before = [processor_us(node.pid) for node in cluster.nodes]
            for file in range(folder * FILES, (folder + 1) * FILES):
                create_file(client, tag, folder, file)
            for at, node in enumerate(cluster.nodes):
                times[at] += processor_us(node.pid) - before[at]
    plain, tagged = spent.values()
    return {"node_1_ratio": plain[0] / tagged[0], "processor_ratio": sum(plain) / sum(tagged)}
