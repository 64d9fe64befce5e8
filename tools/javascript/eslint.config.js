import js from "@eslint/js";

/** @type {import("eslint").Linter.Config[]} */
const config = [
  js.configs.recommended,
  {
    rules: {
      "no-undef": "off", // tsc reports undefined names, and knows the browser's globals
      "no-var": "error",
      "prefer-const": "error",
      eqeqeq: "error",
    },
  },
];

export default config;
