// Types of the exports of parts.js that type-checked files use.

export function html(strings: TemplateStringsArray, ...values: unknown[]): object;
export function dateTime(at: number): string;
export function clock(at: number): string;
export function ago(at: number): string;
export function Name(props: { of: string }): object;
export function Sign(props: { of: string }): object;
