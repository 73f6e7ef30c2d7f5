// Repairs the output of the build. OpenNext 1.20 adds a function `requireChunk` to the runtime of Turbopack, which has one
// of that name since Next.js 16.5. No page renders then, whatever runs the Worker. Remove this file when OpenNext is fixed.

import { readFileSync, writeFileSync } from "node:fs";

const file = ".open-next/server-functions/default/handler.mjs";
const repaired = readFileSync(file, "utf8").replaceAll(
  "entry=requireChunk(chunkPath,sourceModuleId)",
  "entry=(loadRuntimeChunkPath(sourceModuleId,chunkPath),loadedChunk)",
);
writeFileSync(file, repaired);
