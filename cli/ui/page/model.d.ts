// Types of the exports of model.js that type-checked files use.

export function shortOf(key: string): string;
export function afterColon(text?: string): string;
