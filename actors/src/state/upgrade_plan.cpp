// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/upgrade_plan.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>

#include "actors/src/messages/canonical_schema.hpp"
#include "actors/src/state/conversion_plan.hpp"

namespace lockstep {
namespace {

/// Returns the properties whose keys start with `prefix`, without that prefix.
Manifest::Properties properties_under(const Manifest::Properties& all, const std::string& prefix) {
  Manifest::Properties found;
  for (auto at = all.lower_bound(prefix); at != all.end() && at->first.starts_with(prefix); ++at)
    found.emplace(at->first.substr(prefix.size()), at->second);
  return found;
}

/// Returns the number that follows `label` in the value of a property, or 0.
std::uint64_t number_after(const std::string& value, std::string_view label) {
  const std::size_t at = value.find(label);
  return at == std::string::npos ? 0 : std::strtoull(value.c_str() + at + label.size(), nullptr, 10);
}

/// Returns the fields or enum values of a schema type. Ignores deprecation, which does not change the encoding.
Manifest::Properties schema_members(const Manifest::Properties& all, const std::string& type) {
  constexpr std::string_view deprecated = ", deprecated";
  Manifest::Properties members = properties_under(all, "type " + type + ": ");
  for (auto& [name, value] : members) {
    if (value.contains(deprecated)) value.erase(value.find(deprecated), deprecated.size());
  }
  return members;
}

class UpgradePlanner {
 public:
  UpgradePlanner(const Manifest& old, const Application& application, const ReleaseHistory& history)
      : old_(old),
        history_(history),
        application_(application),
        before_(old.properties()),
        after_(application.manifest().properties()),
        plan_{old.release(), application.release(), compare(old, application.manifest())} {
    // A manifest omits deprecated fields at the end of a table. Add them from the full schemas, so that they are not
    // reported as removed.
    for (const auto& schema : application.message_schemas())
      after_.merge(detail::schema_properties(std::vector(schema.begin(), schema.end())));
  }

  UpgradePlan run() && {
    plan_.hooks_from = plan_.from;
    plan_.history = history_;
    if (plan_.to > plan_.from) check_later_release();
    if (number_after(before_["execution version"], "") > execution_version)
      reject("the data was written by a newer version of lockstep; build this program with that version");
    for (const auto& [name, state] : old_.states()) check_actor(name, state);
    for (const auto& [name, kind] : properties_under(before_, "type ")) {
      if (!name.contains(':') && after_.contains("type " + name)) check_schema_type(name, kind);
    }
    if (plan_.to < plan_.from) check_rollback();
    warn_of_ambiguous_names();
    return std::move(plan_);
  }

 private:
  template <class... Args>
  void reject(fmt::format_string<Args...> text, Args&&... args) {
    plan_.problems.push_back(fmt::format(text, std::forward<Args>(args)...));
  }

  void check_later_release() {
    // The rollback itself has taken a number of the data, which the program may skip too.
    const bool is_rolled_back = plan_.from < history_.rolled_back_release;
    const std::uint32_t highest = is_rolled_back ? history_.rolled_back_release + 2 : plan_.from + 1;
    if (plan_.to > highest)
      return reject(
          "this program declares release {0}, but the data belongs to release {1}; first upgrade to the "
          "program that declares release {2}, or set `.release = {2}` if there is none",
          plan_.to, plan_.from, highest);
    if (history_.oldest_release == 0) plan_.history.oldest_release = plan_.from;
    choose_hooks();
  }

  /// No hook has run between the releases that an upgrade skips, so a hook for any one of them suits the data.
  void choose_hooks() {
    bool has_hooks = false;
    for (std::uint32_t from = plan_.from; from != plan_.to; ++from) {
      const ActorType* const actor = find_actor_with_hook(from);
      if (actor == nullptr) continue;
      if (has_hooks)
        return reject(
            "the migrate() hooks for From<{0}> and From<{1}> have both not run, but an upgrade runs the hooks of one "
            "release; merge them into hooks for From<{1}>",
            plan_.hooks_from, from);
      has_hooks = true;
      plan_.hooks_from = from;
      plan_.history.oldest_release = plan_.to;
      plan_.history.hook_actor_type = actor->id;
    }
    // Otherwise two programs with one number would read the values differently.
    if (has_hooks && plan_.to <= history_.rolled_back_release)
      reject(
          "this program has a migrate() hook for From<{}>, but the data has already belonged to a release {} without "
          "that hook; set `.release = {}`",
          plan_.hooks_from, history_.rolled_back_release, history_.rolled_back_release + 1);
  }

  [[nodiscard]] const ActorType* find_actor_with_hook(std::uint32_t from) const {
    for (const auto& [name, state] : old_.states()) {
      const ActorType* const actor = application_.actor(name_id(name));
      if (actor == nullptr) continue;
      detail::ConversionPlan conversions(state, from, plan_.to);
      conversions.add(state.root(), actor->table());
      if (conversions.runs_hook()) return actor;
    }
    return nullptr;
  }

  /// Call after the other checks. Puts a summary of the obstacles before their problems.
  void check_rollback() {
    plan_.history.rolled_back_release = std::max(history_.rolled_back_release, plan_.from);
    std::string obstacles;
    if (!plan_.is_compatible() || old_.states() != application_.manifest().states()) {
      for (const std::string& change : compare(application_.manifest(), old_))
        if (!change.starts_with("release ")) obstacles += change + "; ";
      if (obstacles.empty()) return;
    }
    if (history_.oldest_release == 0 || plan_.to < history_.oldest_release) obstacles += describe_hook() + "; ";
    if (obstacles.empty()) return;
    reject(
        "this program declares release {0}, but the data belongs to release {1}. Since release {0}, {2}to roll back, "
        "build the old "
        "handlers with `.release = {3}` and the current messages, and add a migrate() hook that reverses each hook "
        "that changed the meaning of a value",
        plan_.to, plan_.from, obstacles, plan_.history.rolled_back_release + 1);
    std::ranges::rotate(plan_.problems, plan_.problems.end() - 1);
  }

  [[nodiscard]] std::string describe_hook() const {
    if (history_.hook_actor_type == 0)
      return "a migrate() hook may have run, because no upgrade from that release is recorded";
    const ActorType* const actor = application_.actor(history_.hook_actor_type);
    return fmt::format("a migrate() hook of {} has run in the upgrade to release {}",
                       actor != nullptr ? actor->name : "a later actor type", history_.oldest_release);
  }

  void check_actor(const std::string& name, const StateDescriptor& state) {
    const ActorType* const actor = application_.actor(name_id(name));
    if (actor == nullptr) {
      if (std::ranges::count(application_.retired_actors(), name) != 0)
        return plan_.changes.push_back(fmt::format("actor type {} is retired, so its actors are deleted", name));
      return reject(
          "actor {0} would be lost; to delete all actors of this type, pass "
          "`.retired_actors = {{\"{0}\"}}` to lockstep::run()",
          name);
    }
    detail::ConversionPlan conversions(state, plan_.hooks_from, plan_.to);
    conversions.add(state.root(), actor->table());
    for (const StateChange& problem : conversions.problems()) reject("actor {}: {}", name, problem.text());
    for (const StateChange& action : conversions.actions()) add_action(name, action);
    check_accepted_messages(*actor);
    check_events(*actor);
    const bool has_larger_answers = check_calls(*actor);
    if (has_larger_answers || !conversions.actions().empty() ||
        state != application_.manifest().states().at(actor->name))
      plan_.migrated_actors.push_back(name);
  }

  /// Adds an action, such as a rename, to the plan. The plan's list of changes may already show the same field as
  /// "was removed" or "was added". Such lines are now redundant, and are deleted.
  void add_action(const std::string& actor, const StateChange& action) {
    constexpr std::string_view renamed = "is renamed to ";
    const std::string prefix = fmt::format("actor {}: ", actor);
    if (action.what == "is retired") std::erase(plan_.changes, prefix + StateChange{action.path, "was removed"}.text());
    if (action.what.starts_with(renamed))
      omit_renamed_field(prefix, action.path.substr(action.path.rfind('.') + 1), action.what.substr(renamed.size()));
    plan_.changes.push_back(prefix + action.text());
  }

  /// compare() reports a renamed field as one field removed and another added. This function deletes those two lines
  /// from the plan. It matches by field name, not by path, because a struct that is used in several places is reported
  /// under only one of its paths.
  void omit_renamed_field(const std::string& prefix, const std::string& old_name, const std::string& new_name) {
    for (const std::string& change : std::vector(plan_.changes)) {
      const std::string parent = change.substr(0, change.rfind(old_name + " was removed"));
      const bool is_old_field = parent.starts_with(prefix) && (parent.ends_with('.') || parent.ends_with(" field "));
      if (is_old_field && std::erase(plan_.changes, parent + new_name + " was added") != 0)
        std::erase(plan_.changes, change);
    }
  }

  void check_accepted_messages(const ActorType& actor) {
    for (const auto& [message, use] : properties_under(before_, fmt::format("actor {}: message ", actor.name))) {
      if (!use.starts_with("Accepts") || std::ranges::count(actor.table().code(0).retires, message) != 0) continue;
      const Handler* const handler = application_.find(actor.id, name_id(message));
      if (handler != nullptr && handler->from_clients && handler->is_query() == use.contains("query")) continue;
      reject(
          "actor {0}: old clients can no longer send the {1} {2}; keep its handler, or add `using Retires = "
          "lockstep::Retires<\"{2}\">;` to the actor",
          actor.name, use.contains("query") ? "query" : "request", message);
    }
  }

  void check_events(const ActorType& actor) {
    const detail::TypeCode& code = actor.table().code(0);
    for (const auto& [key, value] : properties_under(before_, fmt::format("actor {}: event ", actor.name))) {
      const std::string event = key.substr(0, key.find(' '));
      const std::string old_name = key.substr(key.rfind(' ') + 1);
      const StreamType* const stream = actor.find_stream(name_id(detail::name_after_renames(&code, old_name)));
      if (stream == nullptr || stream->find_event(name_id(event)) != nullptr) continue;
      if (std::ranges::count(code.retires, event) != 0) continue;
      reject(
          "actor {0}: subscribers of {1} would miss the stored events of type {2}; keep the type in the stream's list, "
          "or add `using Retires = lockstep::Retires<\"{2}\">;` to the actor",
          actor.name, stream->name, event);
    }
  }

  /// Rejects changes to Calls that would break calls in progress. Returns true if the maximum size of an answer has
  /// grown, so that calls in progress need more space.
  bool check_calls(const ActorType& actor) {
    bool has_grown = false;
    for (const auto& [request, answer] : properties_under(before_, fmt::format("actor {}: call ", actor.name))) {
      const CallType* const call = actor.find_call(name_id(request));
      if (call == nullptr) continue;
      const std::uint64_t old_bytes = number_after(answer, " at most ");
      has_grown = has_grown || call->answer_bytes > old_bytes;
      // `answer` is the manifest's text "answer TYPE of at most N bytes".
      if (call->answer_bytes < old_bytes || !answer.starts_with(fmt::format("answer {} ", call->answer_name)))
        reject(
            "actor {}: calls of {} that are in progress expect an {}; keep that answer type and size in Calls, or use "
            "a new request type",
            actor.name, request, answer);
    }
    return has_grown;
  }

  /// Returns the advice to give an incompatibly changed type a new name. Renaming is safe because a message type's id
  /// is the hash of its name, so old messages are never read as the new type.
  [[nodiscard]] std::string replacement_advice(const std::string& type) const {
    std::string advice = fmt::format("rename the type in the schema, for example to {}V{}",
                                     type.substr(type.rfind('.') + 1), plan_.from + 1);
    for (const auto& [actor, state] : old_.states()) {
      const auto use = before_.find(fmt::format("actor {}: message {}", actor, type));
      if (use != before_.end() && use->second.starts_with("Accepts"))
        advice += fmt::format(", and add `using Retires = lockstep::Retires<\"{}\">;` to actor {}", type, actor);
    }
    return advice;
  }

  /// JSON identifies fields and enum values by name, so some changes that keep the binary encoding break it.
  void warn_of_json_changes(const std::string& type, const Manifest::Properties& old_members,
                            const Manifest::Properties& members) {
    const auto is_deprecated = [&](const Manifest::Properties& all, const std::string& name) {
      const auto found = all.find(fmt::format("type {}: {}", type, name));
      return found != all.end() && found->second.contains(", deprecated");
    };
    for (const auto& [name, value] : old_members) {
      const auto now = std::ranges::find(members, value, &Manifest::Properties::value_type::second);
      if (now == members.end() || is_deprecated(before_, name)) continue;
      const bool keeps_name = members.contains(name) && members.at(name) == value;
      if (keeps_name && !is_deprecated(after_, name)) continue;
      plan_.warnings.push_back(fmt::format(
          "type {}: {} is {}, which breaks JSON clients that use it: the HTTP port {} the old name, and no longer "
          "sends it",
          type, name, keeps_name ? "deprecated" : "renamed to " + now->first.substr(now->first.find(' ') + 1),
          keeps_name ? "ignores" : "rejects"));
    }
  }

  /// Warns if a URL with a name without its namespace would no longer be unambiguous.
  void warn_of_ambiguous_names() {
    const auto short_name = [](std::string_view name) { return name.substr(name.rfind('.') + 1); };
    const auto check = [&](const std::string& old_name, std::string_view new_name) {
      if (old_name.contains('.') && short_name(old_name) == short_name(new_name))
        plan_.warnings.push_back(fmt::format("{} is new, which breaks JSON clients that shorten {} to {} in a URL",
                                             new_name, old_name, short_name(old_name)));
    };
    for (const ActorType& actor : application_.actors()) {
      const auto messages = properties_under(before_, fmt::format("actor {}: message ", actor.name));
      for (const auto& [name, state] : old_.states())
        if (!old_.states().contains(actor.name) && application_.actor(name_id(name)) != nullptr)
          check(name, actor.name);
      for (const Handler& handler : actor.handlers)
        for (const auto& [name, use] : messages)
          if (handler.from_clients && !messages.contains(handler.message_name) && use.starts_with("Accepts"))
            check(name, handler.message_name);
    }
  }

  void check_schema_type(const std::string& type, const std::string& kind) {
    if (const std::string& now = after_.at("type " + type); now != kind)
      return reject("type {} cannot change from '{}' to '{}'; {}", type, kind, now, replacement_advice(type));
    const Manifest::Properties old_members = schema_members(before_, type);
    const Manifest::Properties members = schema_members(after_, type);
    const auto has_definition = [](const Manifest::Properties& all, const std::string& value) {
      return std::ranges::count(all, value, &Manifest::Properties::value_type::second) != 0;
    };
    // FlatBuffers does not encode names, so a field or enum value may be renamed. Reusing the old name for another
    // member is rejected, because that looks like an accidental insertion or reordering. is_replacement() detects the
    // one allowed case: a table field is renamed, and a new field of a different type takes its old name. The renamed
    // field must not be deprecated, because handlers still read it from old messages.
    const Manifest::Properties declared = properties_under(after_, "type " + type + ": ");
    const auto is_replacement = [&](const std::string& was, const std::string& is) {
      return kind == "table" && has_definition(declared, was) && !has_definition(old_members, is) &&
             was.substr(0, was.find(',')) != is.substr(0, is.find(','));
    };
    for (const auto& [name, value] : old_members) {
      const auto now = members.find(name);
      if (now == members.end()) {
        if (!has_definition(members, value))
          reject("type {}: {} was removed, but old clients and stored messages may use it; keep it{}", type, name,
                 kind == "table" ? ", or mark it as deprecated" : "");
      } else if (now->second != value && !is_replacement(value, now->second)) {
        reject(
            "type {}: {} changed from '{}' to '{}', so old clients and stored messages would be misread. To keep "
            "serving old clients, undo the change and append the new definition under another name. To reject old "
            "clients instead, {}",
            type, name, value, now->second, replacement_advice(type));
      }
    }
    warn_of_json_changes(type, old_members, members);
    for (const auto& [name, value] : members) {
      if (!has_definition(old_members, value) && (kind.starts_with("struct") || value.contains(", required")))
        reject(
            "type {}: {} cannot be added, because old clients and stored messages lack it; a new field must be an "
            "optional field of a table",
            type, name);
    }
  }

  const Manifest& old_;
  const ReleaseHistory history_;
  const Application& application_;
  Manifest::Properties before_;
  Manifest::Properties after_;
  UpgradePlan plan_;
};

}  // namespace

std::string UpgradePlan::text() const {
  std::string lines = fmt::format("plan from release {} to release {}:\n", from, to);
  for (const std::string& change : changes) lines += fmt::format("  {}\n", change);
  for (const std::string& problem : problems) lines += fmt::format("  rejected: {}\n", problem);
  if (!is_compatible()) return lines;
  for (const std::string& warning : warnings) lines += fmt::format("  warning: {}\n", warning);
  for (const std::string& actor : migrated_actors) lines += fmt::format("  every {} actor is migrated\n", actor);
  return migrated_actors.empty() ? lines + "  no actor needs migration\n" : lines;
}

UpgradePlan plan_upgrade(const Manifest& old, const Application& application, const ReleaseHistory& history) {
  return UpgradePlanner(old, application, history).run();
}

}  // namespace lockstep
