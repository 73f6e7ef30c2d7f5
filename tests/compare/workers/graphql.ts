// Checks a GraphQL query against a schema, and counts its fields, with graphql.

import { buildSchema, parse, validate, visit } from "graphql";

const schema = buildSchema(`
  type Query { hotels(city: String!, first: Int): [Hotel!]! }
  type Hotel { id: ID!, name: String!, stars: Int, rooms(guests: Int): [Room!]!, reviews(first: Int): [Review!]! }
  type Room { number: Int!, beds: Int!, price: Price! }
  type Price { cents: Int!, currency: String! }
  type Review { author: String, text: String!, score: Int! }`);

export default {
  async fetch(request: Request): Promise<Response> {
    const { query } = (await request.json()) as { query: string };
    const document = parse(query, { maxTokens: 1000 });
    const errors = validate(schema, document);
    if (errors.length > 0) return Response.json({ errors }, { status: 400 });
    let fields = 0;
    visit(document, {
      Field() {
        fields += 1;
      },
    });
    return Response.json({ fields });
  },
};
