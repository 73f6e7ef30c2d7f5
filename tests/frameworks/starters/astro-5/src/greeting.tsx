export const Greeting = ({ name }: { name: string | null }) => <h1>{`Hello, ${name}`}</h1>;
