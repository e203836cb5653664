"use client";
import Link from "next/link";
import { useEffect } from "react";
import "./main.css";

const paths = ["", "about", "blog", "blog/v1.2", "blog/grüße"];

export default function Layout({ children }) {
  useEffect(() => void (document.body.dataset.ready = true), []);
  const links = paths.map((path) => <p key={path}><Link href={`/${path}`}>{path.split("/").pop() || "home"}</Link></p>);
  return <html><body>{children}{links}</body></html>;
}
