// The behaviours that all clients share, against real nodes, some of which are killed in between.

import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client } from "starling-client";
import { type Behaviour, behavioursIn, open, optionsOf, Play } from "../support/behaviours.ts";
import { Cluster } from "../support/cluster.ts";

// The machine may be busy.
const TIMEOUT = "20s";

let cluster: Cluster;

before(async () => {
  cluster = await Cluster.start();
});
after(() => cluster.stop());

async function play(behaviour: Behaviour): Promise<void> {
  const client = new Client(cluster.urls, {
    timeout: TIMEOUT,
    log: {},
    ...optionsOf(behaviour.client),
  });
  // A separate bucket isolates each run.
  const bucketName = `${behaviour.bucket?.name ?? "carts"}-${crypto.randomUUID()}`;
  const stage = {
    client,
    bucket: open(client, behaviour, bucketName),
    bucketName,
    now: () => performance.now(),
    pause: (ms: number) => setTimeout(ms),
    kill: (node: number) => cluster.kill(node),
    restart: (node: number) => cluster.restart(node),
  };
  await new Play(stage).steps(behaviour.steps);
}

for (const behaviour of behavioursIn("cluster")) test(behaviour.name, () => play(behaviour));
