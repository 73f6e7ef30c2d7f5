// Passes `count` chunks through a chain of four transform streams, each of which adds 1.

const increment = () => new TransformStream<number, number>({ transform: (n, output) => output.enqueue(n + 1) });

export default {
  async fetch(request: Request): Promise<Response> {
    const count = Number(new URL(request.url).searchParams.get("count"));
    let sent = 0;
    let stream = new ReadableStream<number>({
      pull(output) {
        output.enqueue(0);
        sent += 1;
        if (sent === count) output.close();
      },
    });
    for (let stage = 0; stage < 4; stage++) stream = stream.pipeThrough(increment());
    let sum = 0;
    for await (const chunk of stream) sum += chunk;
    return Response.json({ sum });
  },
};
