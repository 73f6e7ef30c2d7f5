// `TextEncoderStream` and `TextDecoderStream` (WHATWG Encoding §7.5 and §7.6).
import { TextDecoder, TextEncoder } from "dgate:encoding";
import { bytesOf, tag } from "dgate:idl";
import { TransformStream } from "dgate:transform";

const encoder = new TextEncoder();

export class TextEncoderStream {
  #stream: TransformStream;

  constructor() {
    // The first half of a surrogate pair at the end of a chunk.
    let highSurrogate = "";
    const transformer: Transformer<unknown, Uint8Array> = {
      transform(chunk, controller) {
        let text = `${highSurrogate}${chunk}`;
        const last = text.charCodeAt(text.length - 1);
        highSurrogate = last >= 0xd800 && last <= 0xdbff ? text.slice(-1) : "";
        if (highSurrogate !== "") text = text.slice(0, -1);
        if (text !== "") controller.enqueue(encoder.encode(text));
      },
      flush(controller) {
        if (highSurrogate !== "") controller.enqueue(encoder.encode(highSurrogate));
      },
    };
    this.#stream = new TransformStream(transformer);
  }
  get encoding(): string {
    return "utf-8";
  }
  get readable() {
    return this.#stream.readable;
  }
  get writable() {
    return this.#stream.writable;
  }
}

export class TextDecoderStream {
  #decoder: TextDecoder;
  #stream: TransformStream;

  constructor(label = "utf-8", options: { fatal?: boolean; ignoreBOM?: boolean } | undefined = undefined) {
    const decoder = new TextDecoder(label, options);
    const transformer: Transformer<unknown, string> = {
      transform(chunk, controller) {
        const text = decoder.decode(bytesOf(chunk, "a chunk"), { stream: true });
        if (text !== "") controller.enqueue(text);
      },
      flush(controller) {
        const text = decoder.decode();
        if (text !== "") controller.enqueue(text);
      },
    };
    this.#decoder = decoder;
    this.#stream = new TransformStream(transformer);
  }
  get encoding(): string {
    return this.#decoder.encoding;
  }
  get fatal(): boolean {
    return this.#decoder.fatal;
  }
  get ignoreBOM(): boolean {
    return this.#decoder.ignoreBOM;
  }
  get readable() {
    return this.#stream.readable;
  }
  get writable() {
    return this.#stream.writable;
  }
}
tag(TextEncoderStream);
tag(TextDecoderStream);
