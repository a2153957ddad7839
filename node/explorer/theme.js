// Loaded before anything is drawn, so that a chosen theme does not flash.
document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "light dark";
