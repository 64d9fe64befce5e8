// Types of the exports of parts.js that type-checked files use.

export function html(strings: TemplateStringsArray, ...values: unknown[]): object;
export function dateTime(at: number): string;
