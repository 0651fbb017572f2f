// Selects the dark or light theme, following the system until the user chooses. Runs before the first paint.

document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";

export function switchTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  dataset.theme = isDark ? "light" : "dark";
  localStorage.setItem("theme", dataset.theme);
}
