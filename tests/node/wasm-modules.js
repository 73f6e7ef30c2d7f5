// Small WebAssembly modules for tests. Each is below its text, from which wabt assembled it.

// (module
//   (import "host" "call" (func $call (param i32) (result i32)))
//   (memory (export "memory") 1)
//   (table (export "table") 2 funcref)
//   (global (export "count") (mut i32) (i32.const 7))
//   (func (export "add") (param i32 i32) (result i32) (i32.add (local.get 0) (local.get 1)))
//   (func (export "same") (param externref) (result externref) (local.get 0))
//   (func (export "swap") (param i64 f64) (result f64 i64) (local.get 1) (local.get 0))
//   (func (export "slot") (param i32) (result i32) (call_indirect (param i32) (result i32) (i32.const 5) (local.get 0)))
//   (func (export "callHost") (param i32) (result i32) (call $call (local.get 0)))
//   (func (export "growAndCall") (result i32) (call $call (memory.grow (i32.const 1))))
//   (func (export "crash") (unreachable))
//   (func (export "spin") (loop (br 0)))
//   ;; Counts down, and then calls the host.
//   (func (export "churn") (param $n i32) (param $x i32) (result i32)
//     (loop (br_if 0 (local.tee $n (i32.sub (local.get $n) (i32.const 1)))))
//     (i32.add (call $call (local.get $x)) (i32.const 1))))
export const KIT =
  "AGFzbQEAAAABHwZgAX8Bf2ACf38Bf2ABbwFvYAJ+fAJ8fmAAAX9gAAACDQEEaG9zdARjYWxsAAADCgkBAgMAAAQFBQEEBAFwAAIFAwEAAQYGAX8BQQcLB2UMBm1lbW9yeQIABXRhYmxlAQAFY291bnQDAANhZGQAAQRzYW1lAAIEc3dhcAADBHNsb3QABAhjYWxsSG9zdAAFC2dyb3dBbmRDYWxsAAYFY3Jhc2gABwRzcGluAAgFY2h1cm4ACQpRCQcAIAAgAWoLBAAgAAsGACABIAALCQBBBSAAEQAACwYAIAAQAAsIAEEBQAAQAAsDAAALBwADQAwACwsVAANAIABBAWsiAA0ACyABEABBAWoL";

// (module
//   (import "env" "memory" (memory 1))
//   (import "env" "table" (table 1 funcref))
//   (import "env" "total" (global $total (mut i32)))
//   (import "env" "step" (global $step i32))
//   (export "memory" (memory 0))
//   (func $bump (export "bump") (result i32)
//     (global.set $total (i32.add (global.get $total) (global.get $step)))
//     (i32.store8 (i32.const 0) (global.get $total))
//     (global.get $total))
//   (elem (i32.const 0) $bump))
export const SHARING =
  "AGFzbQEAAAABBQFgAAF/AjYEA2VudgZtZW1vcnkCAAEDZW52BXRhYmxlAXAAAQNlbnYFdG90YWwDfwEDZW52BHN0ZXADfwADAgEABxECBm1lbW9yeQIABGJ1bXAAAAkHAQBBAAsBAAoUARIAIwAjAWokAEEAIwA6AAAjAAs=";

// (module
//   (import "./glue.js" "base" (func $base (result i32)))
//   (func (export "number") (result i32) (i32.add (call $base) (i32.const 1))))
export const LINKED = "AGFzbQEAAAABBQFgAAF/AhIBCS4vZ2x1ZS5qcwRiYXNlAAADAgEABwoBBm51bWJlcgABCgkBBwAQAEEBags=";

// (module (func $spin (loop (br 0))) (start $spin))
export const START = "AGFzbQEAAAABBAFgAAADAgEACAEACgkBBwADQAwACws=";

/** `(module (func (export "number") (result i32) (i32.const N)))`, for a number below 64. */
export const numbered = (number) =>
  Buffer.from(
    `\0asm\x01\0\0\0\x01\x05\x01\x60\0\x01\x7f\x03\x02\x01\0\x07\x0a\x01\x06number\0\0\x0a\x06\x01\x04\0\x41${String.fromCharCode(number)}\x0b`,
  );
