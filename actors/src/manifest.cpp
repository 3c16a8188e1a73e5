// SPDX-License-Identifier: Apache-2.0
#include "lockstep/manifest.hpp"
#include "base/text.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <cstring>

#include "actors/src/messages/binary_schema.hpp"
#include "actors/src/messages/canonical_schema.hpp"
#include "actors/src/state/conversion_plan.hpp"
#include "lockstep/detail/actor_type.hpp"

namespace lockstep {
namespace {

/// The value of the key "actor NAME" is the actor's state descriptor, with semicolons in place of newlines.
constexpr std::string_view actor_key = "actor ";
constexpr std::string_view owner_end = ": ";
/// The value of the key "actor NAME: former name OLD" is `first_name` if the type's id comes from OLD.
constexpr std::string_view former_name_key = "former name ";
constexpr std::string_view first_name = "first";

std::string with_replaced(std::string text, char from, char to) {
  std::ranges::replace(text, from, to);
  return text;
}

std::string sent_message_name(std::span<const ActorType> actors, std::uint32_t message_type) {
  for (const ActorType& actor : actors) {
    const auto found = std::ranges::find(actor.handlers, message_type, &Handler::message_type);
    if (found != actor.handlers.end()) return found->message_name;
  }
  return fmt::format("{:08x}", message_type);
}

/// Adds the key "hook From<N> of state PATH" for each migrate() hook in a type and in its parts. The paths are those of
/// StateChange. `enclosing` has the types on the way to this one, because a type can contain itself.
void add_hooks(const detail::StateTable& table, std::uint32_t index, const std::string& path,
               std::vector<std::uint32_t>& enclosing, Manifest::Properties& all) {
  if (std::ranges::count(enclosing, index) != 0) return;
  for (const detail::MigrateHook& hook : table.code(index).hooks) all[detail::hook_key(hook.from, path)] = "migrate()";

  const StateType& type = table.types()[index];
  enclosing.push_back(index);
  for (std::size_t i = 0; i < type.parts.size(); ++i)
    add_hooks(table, type.parts[i].type, detail::path_of_part(path, type, i), enclosing, all);
  enclosing.pop_back();
}

/// Adds the may_read() functions that guard a public stream. Those of a GroupLink never change.
void add_read_checks(const ActorType& actor, const StreamType& stream, Manifest::Properties& all) {
  if (!stream.is_public() || actor.is_link()) return;

  if (stream.may_read != nullptr) all[fmt::format("declaration may_read() for stream {}", stream.name)] = "yes";
  const bool checks_events =
      std::ranges::any_of(stream.events, [](const EventType& event) { return event.may_read != nullptr; });
  if (checks_events) all[fmt::format("declaration may_read() for events of {}", stream.name)] = "yes";
}

/// Adds what only the check of an upgrade needs to know.
void add_upgrade_properties(const ActorType& actor, Manifest::Properties& all) {
  std::vector<std::uint32_t> enclosing;
  add_hooks(actor.table(), 0, "", enclosing, all);
  if (actor.upgraded_from != 0) all["hook upgraded()"] = fmt::format("From<{}>", actor.upgraded_from);

  for (const std::string_view name : actor.former_names())
    all[fmt::format("{}{}", former_name_key, name)] = name_id(name) == actor.id ? first_name : "later";

  if (actor.start != nullptr) all["declaration start()"] = "yes";
  if (actor.queries_initial_state) all["declaration queries_initial_state"] = "yes";
  if (actor.is_link()) all["declaration relay"] = std::to_string(actor.relay);
  for (const StreamType& stream : actor.streams) add_read_checks(actor, stream, all);
  for (const Handler& handler : actor.handlers) {
    for (const DeclaredReply& reply : handler.replies)
      all[fmt::format("declaration ReplyTo {} {}", handler.message_name,
                      reply.message_type != 0 ? reply.message_name : "void")] = "yes";
  }
}

Manifest::Properties actor_properties(const ActorType& actor, std::span<const ActorType> actors) {
  Manifest::Properties all{{"arena_bytes", std::to_string(actor.arena_bytes)}};
  for (const Handler& handler : actor.handlers) {
    std::string& text = all[fmt::format("message {}", handler.message_name)];
    text = handler.is_accepted() ? "Accepts" : "Receives";
    if (handler.is_query()) text += ", query";
    if (handler.creates) text += ", Creates";
    if (handler.access > Access::services)
      all[fmt::format("access to message {}", handler.message_name)] = access_text(handler.access);
  }
  all["Keys"] = actor.keys.is_integer() ? fmt::format("{} to {}", actor.keys.first, actor.keys.last)
                : actor.keys.kind == KeyRule::Kind::uuid
                    ? "UUID"
                    : fmt::format("string of at most {} bytes", actor.keys.max_bytes);
  for (const std::uint32_t message_type : actor.sends)
    all["sent message " + sent_message_name(actors, message_type)] = "Sends";
  for (const CallType& call : actor.calls)
    all[fmt::format("call {}", call.request_name)] =
        fmt::format("answer {} of at most {} bytes", call.answer_name, call.answer_bytes);
  for (const StreamType& stream : actor.streams) {
    all[fmt::format("stream {}", stream.name)] = stream.is_public() ? "public" : "private";
    if (stream.access > Access::services)
      all[fmt::format("access to stream {}", stream.name)] = access_text(stream.access);
    for (const EventType& event : stream.events) all[fmt::format("event {} of {}", event.name, stream.name)] = "listed";
  }
  // The bytes of a saved form are hashed. Actors without a Hosted do not depend on them, and keep their manifest.
  if (!actor.hosted.empty()) all["declaration Hosted with saves by value"] = "yes";
  add_upgrade_properties(actor, all);
  return all;
}

/// Returns the name in the key "actor NAME", or "" for any other key.
std::string actor_named_by(const std::string& key) {
  return key.starts_with(actor_key) && !key.contains(owner_end) ? key.substr(actor_key.size()) : "";
}

/// Adds a line to `changes` for each key that is in `these` but not in `those`. If a whole actor or schema type is
/// missing, lists only the type and not its members.
void list_missing(const Manifest::Properties& these, const Manifest::Properties& those, std::string_view verb,
                  std::vector<std::string>& changes) {
  for (const auto& [key, value] : these) {
    const std::string owner = key.substr(0, key.find(owner_end));
    if (!those.contains(key) && (owner == key || those.contains(owner)))
      changes.push_back(fmt::format("{} was {}", key, verb));
  }
}

}  // namespace

Manifest::Manifest(std::span<const ActorType> actors, std::span<const std::span<const std::byte>> schemas,
                   std::uint32_t release_number)
    : properties_{{"release", std::to_string(release_number)},
                  {"execution version", std::to_string(execution_version)}},
      schema_(detail::canonical_schema(schemas)) {
  for (const ActorType& actor : actors) {
    const std::string owner = fmt::format("{}{}", actor_key, actor.name);
    LOCKSTEP_ASSERT(!actor_named_by(owner).empty() && owner.find_first_of("\t\n") == std::string::npos,
                    "an actor type's name must not be empty or contain a tab, a newline or ': '");
    const StateDescriptor& state = states_.emplace(actor.name, actor.describe()).first->second;
    properties_[owner] = with_replaced(state.encode(), '\n', ';');
    for (const auto& [key, value] : actor_properties(actor, actors))
      properties_[fmt::format("{}{}{}", owner, owner_end, key)] = value;
  }
  find_actor_ids();
}

void Manifest::find_actor_ids() {
  std::map<std::string, std::uint32_t> former_ids;
  for (const auto& [name, state] : states_) {
    const std::string prefix = fmt::format("{}{}{}{}", actor_key, name, owner_end, former_name_key);
    std::vector<std::string> former_names;
    std::uint32_t id = name_id(name);
    for (auto at = properties_.lower_bound(prefix); at != properties_.end() && at->first.starts_with(prefix); ++at) {
      former_names.push_back(at->first.substr(prefix.size()));
      if (at->second == first_name) id = name_id(former_names.back());
    }
    actor_ids_[name] = id;
    for (const std::string& former : former_names) former_ids[former] = id;
  }
  actor_ids_.merge(former_ids);
}

std::uint32_t Manifest::actor_id(const std::string& name) const {
  const auto found = actor_ids_.find(name);
  return found != actor_ids_.end() ? found->second : 0;
}

std::set<std::uint32_t> Manifest::match_actor_types(std::string_view name) const {
  std::set<std::uint32_t> matches;
  for (const auto& [full_name, id] : actor_ids_) {
    if (full_name == name) return {id};
    if (without_namespace(full_name) == name) matches.insert(id);
  }
  return matches;
}

std::string Manifest::actor_name(std::uint32_t id) const {
  for (const auto& [name, state] : states_)
    if (actor_id(name) == id) return name;
  return "";
}

void Manifest::accept_names_of(const Manifest& later) {
  for (const auto& [name, id] : later.actor_ids_)
    if (!actor_name(id).empty()) actor_ids_.emplace(name, id);
}

Manifest Manifest::renamed_as_in(const Manifest& other) const {
  Manifest renamed = *this;
  for (const auto& [name, state] : states_) {
    const std::string new_name = other.actor_name(actor_id(name));
    if (new_name.empty() || states_.contains(new_name)) continue;
    renamed.states_.erase(name);
    renamed.states_.emplace(new_name, state);
    renamed.actor_ids_[new_name] = actor_id(name);

    const std::string owner = fmt::format("{}{}", actor_key, name);
    for (const auto& [key, value] : properties_) {
      if (key.substr(0, key.find(owner_end)) != owner) continue;
      renamed.properties_.erase(key);
      renamed.properties_[fmt::format("{}{}{}", actor_key, new_name, key.substr(owner.size()))] = value;
    }
  }
  return renamed;
}

KeyRule Manifest::keys(std::string_view actor_type) const {
  const auto found = properties_.find(fmt::format("{}{}{}Keys", actor_key, actor_type, owner_end));
  if (found == properties_.end()) return {};
  return found->second == "UUID"               ? UuidKeys::rule
         : found->second.starts_with("string") ? StringKeys<>::rule
                                               : KeyRule{};
}

std::vector<std::byte> Manifest::encode() const {
  const ManifestHeader header{.schema_bytes = static_cast<std::uint32_t>(schema_.size())};
  std::string lines;
  for (const auto& [key, value] : properties_) lines += fmt::format("{}\t{}\n", key, value);
  std::vector<std::byte> bytes(sizeof header + schema_.size() + lines.size());
  std::memcpy(bytes.data(), &header, sizeof header);
  std::ranges::copy(std::as_bytes(std::span(lines)), std::ranges::copy(schema_, bytes.data() + sizeof header).out);
  return bytes;
}

std::expected<Manifest, std::string> Manifest::decode(std::span<const std::byte> bytes) {
  ManifestHeader header;
  if (bytes.size() < sizeof header || std::memcmp(bytes.data(), &header, offsetof(ManifestHeader, schema_bytes)) != 0)
    return std::unexpected(
        "the manifest is missing or was written by another version of lockstep; use the version that wrote the data");
  std::memcpy(&header, bytes.data(), sizeof header);
  bytes = bytes.subspan(sizeof header);
  if (header.schema_bytes > bytes.size() || bytes.size() >= FLATBUFFERS_MAX_BUFFER_SIZE)
    return std::unexpected("the manifest has an invalid size");
  Manifest manifest;
  manifest.schema_.assign(bytes.begin(), bytes.begin() + header.schema_bytes);
  flatbuffers::Verifier verifier(reinterpret_cast<const std::uint8_t*>(manifest.schema_.data()), header.schema_bytes);
  if (!reflection::VerifySchemaBuffer(verifier))
    return std::unexpected("the manifest's schema is not a FlatBuffers binary schema");

  bytes = bytes.subspan(header.schema_bytes);
  for (std::string_view lines(reinterpret_cast<const char*>(bytes.data()), bytes.size()); !lines.empty();) {
    const std::size_t tab = lines.find('\t');
    const std::size_t end = lines.find('\n');
    if (end == std::string_view::npos || tab > end) return std::unexpected("the manifest has an incomplete line");
    manifest.properties_.emplace(lines.substr(0, tab), lines.substr(tab + 1, end - tab - 1));
    lines.remove_prefix(end + 1);
  }
  for (const auto& [key, value] : manifest.properties_) {
    const std::string actor = actor_named_by(key);
    if (actor.empty()) continue;
    auto state = StateDescriptor::decode(with_replaced(value, ';', '\n'));
    if (!state) return std::unexpected(fmt::format("the manifest's {} is invalid: {}", key, state.error()));
    manifest.states_.emplace(actor, std::move(*state));
  }
  if (manifest.release() == 0) return std::unexpected("the manifest has no release number");
  manifest.find_actor_ids();
  return manifest;
}

void Manifest::decode_events_with(const EventDecoder& decoder) {
  for (auto& [name, state] : states_) state.decode_events_with(decoder);
}

std::uint32_t Manifest::release() const {
  std::uint32_t number = 0;
  if (const auto found = properties_.find("release"); found != properties_.end())
    std::from_chars(found->second.data(), found->second.data() + found->second.size(), number);
  return number;
}

Manifest::Properties Manifest::properties() const {
  Properties all = properties_;
  all.merge(detail::schema_properties(schema_));
  return all;
}

std::vector<std::string> compare(const Manifest& before, const Manifest& after) {
  const Manifest renamed = before.renamed_as_in(after);
  std::vector<std::string> changes;
  for (const auto& [name, state] : before.states()) {
    if (!renamed.states().contains(name))
      changes.push_back(fmt::format("actor {} was renamed to {}", name, after.actor_name(before.actor_id(name))));
  }

  const Manifest::Properties old_values = renamed.properties();
  const Manifest::Properties new_values = after.properties();
  for (const auto& [key, value] : old_values) {
    const auto now = new_values.find(key);
    if (now == new_values.end() || now->second == value) continue;
    const std::string actor = actor_named_by(key);
    const auto fields =
        actor.empty() ? std::vector<StateChange>() : compare(renamed.states().at(actor), after.states().at(actor));
    for (const StateChange& field : fields) changes.push_back(fmt::format("{}: {}", key, field.text()));
    if (fields.empty()) changes.push_back(fmt::format("{} changed from '{}' to '{}'", key, value, now->second));
  }
  list_missing(old_values, new_values, "removed", changes);
  list_missing(new_values, old_values, "added", changes);
  if (changes.empty() && before.encode() != after.encode()) changes.emplace_back("the encoding of the schema changed");
  return changes;
}

std::string summarize_changes(const Manifest& before, const Manifest& after) {
  constexpr std::size_t max_listed = 12;
  std::vector<std::string> changes = compare(before, after);
  if (const std::size_t all = changes.size(); all > max_listed) {
    changes.resize(max_listed);
    changes.push_back(fmt::format("`manifest --diff` lists all {} differences", all));
  }
  std::string summary;
  for (const std::string& change : changes) summary += (summary.empty() ? "" : "; ") + change;
  return summary;
}

}  // namespace lockstep
