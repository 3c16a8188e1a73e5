// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/router.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <functional>

#include "base/error.hpp"
#include "base/text.hpp"

namespace lockstep::http {
namespace {

/// Removes and returns the text before the first separator.
std::string_view take_until(std::string_view& text, char separator) {
  const std::string_view taken = text.substr(0, text.find(separator));
  text.remove_prefix(std::min(text.size(), taken.size() + 1));
  return taken;
}

/// Finds a message or stream by its full or unqualified name, among those that clients may use
/// (`is_visible`). The error lists the available names.
template <class Item>
Checked<const Item*> find_named(std::span<const Item> items, std::string_view wanted, std::string_view noun,
                                auto name_of, auto is_visible) {
  const Item* found = nullptr;
  int matches = 0;
  for (const Item& item : items) {
    if (!std::invoke(is_visible, item)) continue;
    const std::string_view name = item.*name_of;
    if (name == wanted) return &item;
    if (without_namespace(name) == wanted && ++matches == 1) found = &item;
  }
  if (matches == 1) return found;
  std::string names;
  for (const Item& item : items)
    if (std::invoke(is_visible, item)) names.append(names.empty() ? "" : ", ").append(item.*name_of);
  return reject(problems::not_found, fmt::format("{} {} '{}'; available: {}", matches == 0 ? "unknown" : "ambiguous",
                                                 noun, wanted, names.empty() ? "none" : names));
}

/// Finds an actor type by any name that it has or had, with or without its namespace.
Checked<const ActorType*> find_actor_type(const Application& application, std::string_view wanted) {
  const auto matches = application.manifest().match_actor_types(wanted);
  if (matches.size() == 1) return application.actor(*matches.begin());
  return reject(problems::not_found,
                fmt::format("{} actor type '{}'; available: {}", matches.empty() ? "unknown" : "ambiguous", wanted,
                            join(application.actors(), ", ", &ActorType::name)));
}

Checked<Address> parse_key(const ActorType& actor, std::string_view text) {
  if (const std::optional<Address> address = actor.keys.parse(actor.id, text)) return *address;
  return reject(problems::invalid_key, fmt::format("the key of {} must be {}", actor.name, actor.keys.describe()),
                "key");
}

Checked<void> check_method(const Resource& resource, Method method) {
  std::string_view allowed = resource.kind == Resource::Kind::stream ? "GET" : "GET, HEAD";
  if (resource.handler != nullptr) allowed = resource.handler->is_query() ? "GET, HEAD, POST" : "POST";
  if ((method == Method::get && allowed.starts_with("GET")) || (method == Method::head && allowed.contains("HEAD")) ||
      (method == Method::post && allowed.ends_with("POST")))
    return {};
  return std::unexpected(Problem{.kind = problems::wrong_method,
                                 .message = fmt::format("this path allows only {}", allowed),
                                 .headers = fmt::format("Allow: {}\r\n", allowed)});
}

}  // namespace

void Router::reset(std::size_t target_bytes) {
  decoded_.clear();
  decoded_.reserve(2 * target_bytes + 2);
  parameters_.clear();
  actor_.reset();
}

Checked<Resource> Router::locate(std::string_view path) {
  reset(path.size());
  return resolve_path(path);
}

Checked<Resource> Router::resolve(const Request& request) {
  std::string_view rest = request.target;
  reset(rest.size());
  Resource resource = LOCKSTEP_TRY(resolve_path(take_until(rest, '?')));
  LOCKSTEP_TRY(check_method(resource, request.method));
  while (!rest.empty()) {
    std::string_view parameter = take_until(rest, '&');
    if (parameter.empty()) continue;
    const std::string_view name = LOCKSTEP_TRY(unescape(take_until(parameter, '='), ' '));
    const std::string_view value = LOCKSTEP_TRY(unescape(parameter, ' '));
    parameters_.push_back({name, value});
  }
  resource.parameters = parameters_;
  return resource;
}

Checked<Resource> Router::resolve_path(std::string_view path) {
  if (path == "/v1" || path == "/v1/") return Resource{Resource::Kind::node};
  if (path == "/openapi.json") return Resource{Resource::Kind::openapi};
  if (!path.starts_with("/v1/") || std::ranges::count(path, '/') < 4)
    return reject(problems::not_found,
                  "unknown path; use /v1/ACTOR/KEY/MESSAGE or /v1/ACTOR/KEY/streams/NAME, as listed in /openapi.json");
  path.remove_prefix(4);
  const std::string_view actor_name = LOCKSTEP_TRY(unescape(take_until(path, '/')));
  const ActorType* const actor = LOCKSTEP_TRY(find_actor_type(application_, actor_name));
  const std::string_view key = LOCKSTEP_TRY(unescape(take_until(path, '/')));
  actor_ = LOCKSTEP_TRY(parse_key(*actor, key));
  std::string_view name = LOCKSTEP_TRY(unescape(path));
  if (!name.starts_with("streams/")) {
    const Handler* const handler =
        LOCKSTEP_TRY(find_named(actor->handlers, name, "message", &Handler::message_name, &Handler::is_accepted));
    return Resource{.kind = Resource::Kind::message, .actor = *actor_, .handler = handler};
  }
  take_until(name, '/');
  const StreamType* const stream =
      LOCKSTEP_TRY(find_named(actor->streams, name, "stream", &StreamType::name, &StreamType::is_public));
  return Resource{.kind = Resource::Kind::stream, .actor = *actor_, .stream = stream->id};
}

/// Decodes percent escapes, and replaces each '+' with `plus`.
Checked<std::string_view> Router::unescape(std::string_view text, char plus) {
  const std::size_t start = decoded_.size();
  for (std::size_t i = 0; i < text.size(); ++i) {
    auto byte = static_cast<unsigned char>(text[i] == '+' ? plus : text[i]);
    if (byte == '%') {
      const std::string_view digits = text.substr(i + 1, 2);
      if (std::from_chars(digits.data(), digits.data() + digits.size(), byte, 16).ptr - digits.data() != 2)
        return reject(problems::malformed, fmt::format("'{}' in the URL has an invalid percent escape", text));
      i += 2;
    }
    decoded_ += static_cast<char>(byte);
  }
  decoded_ += '\0';
  return std::string_view(decoded_).substr(start, decoded_.size() - 1 - start);
}

}  // namespace lockstep::http
