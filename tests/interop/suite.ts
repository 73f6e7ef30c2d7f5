// What the driver needs from a suite.

import type { Workspace } from "./workspace.ts";

export interface Suite {
  /** The suite's folder in tests/interop. Its package.json and requirements.txt are installed before it runs. */
  name: string;
  run(workspace: Workspace): Promise<Result[]>;
}

export interface Result {
  /** The row of the report in which the check is counted. */
  group: string;
  check: string;
  /** What went wrong, if anything. */
  failure?: string;
}
