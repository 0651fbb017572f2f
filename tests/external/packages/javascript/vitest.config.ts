import { defineConfig } from "vitest/config";

export default defineConfig({
  test: {
    testTimeout: 120_000,
    fileParallelism: false,
    expect: { poll: { timeout: 60_000, interval: 20 } },
    env: { KAFKAJS_NO_PARTITIONER_WARNING: "1" },
  },
});
