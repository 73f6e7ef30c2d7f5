// Repeats a soak test action at a steady rate, and counts successes and failures.

import { setTimeout } from "node:timers/promises";

export interface Activity {
  name: string;
  perSecond: number;
  /** Runs the action for the `n`th time. It throws if the gateway does not behave as expected. */
  run(n: number): Promise<unknown>;
}

export interface Outcome {
  name: string;
  done: number;
  failed: number;
  lastError?: string;
}

/**
 * Runs the activity until `signal` aborts. Iterations never overlap, so a busy machine lowers the rate instead of
 * accumulating connections.
 */
export async function repeat(activity: Activity, signal: AbortSignal): Promise<Outcome> {
  const outcome: Outcome = { name: activity.name, done: 0, failed: 0 };
  for (let n = 0; !signal.aborted; n++) {
    const interval = setTimeout(1000 / activity.perSecond);
    try {
      await activity.run(n);
      outcome.done++;
    } catch (error) {
      outcome.failed++;
      outcome.lastError = String(error);
    }
    await interval;
  }
  return outcome;
}
