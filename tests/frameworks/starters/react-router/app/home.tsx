export const loader = ({ request }: { request: Request }) => new URL(request.url).searchParams.get("name");

export default function Home({ loaderData }: { loaderData: string }) {
  return <h1>{`Hello, ${loaderData}`}</h1>;
}
