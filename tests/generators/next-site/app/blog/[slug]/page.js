export const generateStaticParams = () => [{ slug: "v1.2" }, { slug: "grüße" }];

export default async function Page({ params }) {
  return <h1>{decodeURIComponent((await params).slug)}</h1>;
}
