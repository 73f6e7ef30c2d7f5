// Highlights source code with Prism, which is mostly regular expressions.

import Prism from "prismjs";

const page = (name) => `<p class="note" id='${name}'>Hello &amp; welcome, ${name}</p>
<style>.note > a:hover { color: #c00; margin: 0 2px }</style>
<script>const sum = (list) => list.reduce((a, b) => a + b, 0x0); // ${name}
if (/^a+/.test("text")) console.log(sum([1, 2.5]));</script>`;

let requests = 0;

export default {
  fetch() {
    // The engine stores text beyond Latin-1 in another form.
    const source = page(requests++ % 2 ? "Zoë" : "Łucja");
    return new Response(Prism.highlight(source, Prism.languages.html, "html"));
  },
};
