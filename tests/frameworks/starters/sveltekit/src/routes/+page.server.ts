export const load = ({ url }: { url: URL }) => ({ name: url.searchParams.get("name") });
