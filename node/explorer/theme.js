// Applies the saved color theme. This script runs before the first paint, so that the page does not
// flash in the default theme.
try {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "light dark";
} catch {
  // The browser blocks storage, so the style sheet's default theme applies.
}
