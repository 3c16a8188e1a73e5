// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/browser_policy.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>

namespace lockstep::http {
namespace {

/// Returns the first entry of the list that satisfies the predicate, or an empty string.
std::string_view find_entry(std::string_view list, const auto& predicate) {
  while (!list.empty()) {
    const std::string_view entry = list.substr(0, list.find_first_of(" ,"));
    if (!entry.empty() && predicate(entry)) return entry;
    list.remove_prefix(std::min(list.size(), entry.size() + 1));
  }
  return {};
}

bool lists(std::string_view list, std::string_view name) {
  return !find_entry(list, [&](std::string_view entry) {
            return entry == "*" || equals_ignoring_case(entry, name);
          }).empty();
}

bool has_only(std::string_view text, std::string_view punctuation) {
  return !text.empty() && std::ranges::all_of(text, [&](char c) {
    return std::isalnum(static_cast<unsigned char>(c)) != 0 || punctuation.contains(c);
  });
}

}  // namespace

bool is_origin(std::string_view text) {
  return (text.starts_with("http://") || text.starts_with("https://")) &&
         has_only(text.substr(text.find('/') + 2), ".-_:[]");
}

std::string_view host_of(std::string_view text) {
  if (is_origin(text)) text.remove_prefix(text.find('/') + 2);
  return text.ends_with(']') ? text : text.substr(0, text.rfind(':'));
}

Result<void> BrowserPolicy::validate() const {
  if (const auto entry = find_entry(origins, [](auto each) { return each != "*" && !is_origin(each); }); !entry.empty())
    return fail(ErrorCode::usage, fmt::format("[http] origins: '{}' is not an origin; write it without a path or a "
                                              "final slash, as in https://shop.example",
                                              entry));
  if (const auto entry = find_entry(hosts, [](auto each) { return each != "*" && !has_only(each, ".-_"); });
      !entry.empty())
    return fail(ErrorCode::usage,
                fmt::format("[http] hosts: '{}' is not a host name; omit the scheme and port", entry));
  return {};
}

Checked<void> BrowserPolicy::check_origin(const Request& request) const {
  if (request.has(Header::origin)) {
    if (lists(origins, request[Header::origin])) return {};
    return reject(
        problems::forbidden,
        fmt::format("pages from {} may not call this node; add the origin to [http] origins", request[Header::origin]),
        "Origin");
  }
  // Requests for images, scripts and frames have no Origin header, so check Sec-Fetch-Site instead.
  const std::string_view site = request[Header::fetch_site];
  if (site.empty() || site == "none" || site == "same-origin") return {};
  return reject(problems::forbidden, "a page from another origin must use CORS to call this node", "Sec-Fetch-Site");
}

Checked<void> BrowserPolicy::check_host(const Request& request) const {
  const std::string_view host = host_of(request[Header::host]);
  const bool is_address = host.starts_with('[') || host.find_first_not_of("0123456789.") == std::string_view::npos;
  if (is_address || equals_ignoring_case(host, "localhost") || lists(hosts, host)) return {};
  return reject(
      problems::forbidden,
      fmt::format("this node does not serve anonymous clients under the name {}; add the name to [http] hosts", host),
      "Host");
}

}  // namespace lockstep::http
