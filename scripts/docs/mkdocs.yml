# SPDX-License-Identifier: Apache-2.0
# The site of ./dev docs. manual.py supplies the pages, and takes the navigation from docs/README.md.
site_name: lockstep
docs_dir: ../../build/docs/pages
site_dir: ../../build/docs/site
use_directory_urls: false
strict: true
hooks: [manual.py]
plugins:
  - search:
      separator: '[\s\-.,:/()<>\[\]]+|&[lg]t;' # A search for "refuse" must find cx.refuse<M>().
extra_css: [manual.css]
extra:
  generator: false
theme:
  name: material
  font: false # The theme would load its fonts from another host.
  logo: images/logo.svg
  favicon: images/logo.svg
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Switch to light mode }
