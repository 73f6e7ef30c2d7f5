export default async function Page({ searchParams }: { searchParams: Promise<{ name?: string }> }) {
  return <h1>{`Hello, ${(await searchParams).name}`}</h1>;
}
