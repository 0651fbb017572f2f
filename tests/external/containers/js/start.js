// Node's module, as ../modules.py describes.
import { text } from "node:stream/consumers";
import { KafkaContainer } from "@testcontainers/kafka";

const kafka = await new KafkaContainer(process.argv[2]).start();
console.log(`kafka ${kafka.getHost()}:${kafka.getMappedPort(9093)}`);
await text(process.stdin);
await kafka.stop();
