// `cargo xtask lint` copies this file next to the packages that it imports.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  {
    // The console shows untrusted text, so it must never parse a string as markup or code.
    files: ["server/console/src/web/**"],
    rules: {
      "no-eval": "error",
      "no-restricted-properties": [
        "error",
        ...["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"].map(
          (property) => ({ property, message: "Build elements with h() from dom.js." }),
        ),
      ],
    },
  },
];
