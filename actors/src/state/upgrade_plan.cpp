// SPDX-License-Identifier: Apache-2.0
#include "actors/src/state/upgrade_plan.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdlib>
#include <optional>
#include <set>

#include "actors/src/messages/canonical_schema.hpp"
#include "actors/src/state/conversion_plan.hpp"
#include "base/text.hpp"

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

/// The manifests of this execution version and later list hooks and declarations.
constexpr std::uint32_t first_version_with_hooks = 9;
/// Before this execution version, users had all the access that services had.
constexpr std::uint32_t first_version_with_access = 9;

/// Lists the changes between two manifests, except for those that the plan describes in its own words.
std::vector<std::string> listed_changes(const Manifest& before, const Manifest& after) {
  std::vector<std::string> changes = compare(before, after);
  std::erase_if(changes, [](const std::string& change) {
    return change.contains(": hook ") || change.contains(": former name ") || change.contains(": declaration ") ||
           change.contains(": access to ");
  });
  return changes;
}

/// Returns true if `rule` accepts every key that `other` does.
bool includes_keys(const KeyRule& rule, const KeyRule& other) {
  if (other.is_integer()) return rule.contains(other.first) && rule.contains(other.last);
  const bool has_kind = rule.kind == other.kind || rule.kind == KeyRule::Kind::string;
  return has_kind && other.max_bytes <= rule.max_bytes;
}

std::string describe_migrate(std::uint32_t from, const std::string& path) {
  return StateChange{path, fmt::format("has a migrate() hook for From<{}>", from)}.text();
}

std::string describe_upgraded(const ActorType& actor) {
  return fmt::format("it has upgraded() for From<{}>", actor.upgraded_from);
}

class UpgradePlanner {
 public:
  UpgradePlanner(const Manifest& old, const Application& application, const ReleaseHistory& history, PlanScope scope)
      : stored_(old),
        old_(old.renamed_as_in(application.manifest())),
        history_(history),
        scope_(scope),
        application_(application),
        before_(old_.properties()),
        after_(application.manifest().properties()),
        plan_{old.release(), application.release(), listed_changes(old_, application.manifest())} {
    // A manifest omits deprecated fields at the end of a table. Add them from the full schemas, so that they are not
    // reported as removed.
    for (const auto& schema : application.message_schemas())
      after_.merge(detail::schema_properties(std::vector(schema.begin(), schema.end())));
  }

  UpgradePlan run() && {
    plan_.hooks_from = plan_.from;
    plan_.history = history_;
    const bool has_actors = scope_ != PlanScope::incident_without_actors;
    if (has_actors && plan_.to > plan_.from) check_later_release();
    if (old_version() > execution_version)
      reject("the data was written by a newer version of lockstep; build this program with that version");
    for (const auto& [name, state] : old_.states())
      if (has_actors) check_actor(name, state);
    for (const ActorType& actor : application_.actors())
      if (has_actors && !plan_.actors.contains(actor.id)) list_hooks_of_new_actor(actor);
    for (const auto& [name, kind] : properties_under(before_, "type ")) {
      if (!name.contains(':') && after_.contains("type " + name)) check_schema_type(name, kind);
    }
    if (scope_ == PlanScope::upgrade) check_names();
    if (has_actors && plan_.to < plan_.from) check_rollback();
    if (scope_ == PlanScope::upgrade) list_access_changes();
    warn_of_ambiguous_names();
    return std::move(plan_);
  }

 private:
  template <class... Args>
  void reject(fmt::format_string<Args...> text, Args&&... args) {
    plan_.problems.push_back(fmt::format(text, std::forward<Args>(args)...));
  }

  template <class... Args>
  void warn(fmt::format_string<Args...> text, Args&&... args) {
    plan_.warnings.push_back(fmt::format(text, std::forward<Args>(args)...));
  }

  template <class... Args>
  void warn_of_wider_access(fmt::format_string<Args...> text, Args&&... args) {
    plan_.wider_access.push_back(fmt::format(text, std::forward<Args>(args)...));
    warn("wider access: {}", plan_.wider_access.back());
  }

  [[nodiscard]] std::uint64_t old_version() const {
    const auto found = before_.find("execution version");
    return found != before_.end() ? number_after(found->second, "") : 0;
  }
  /// Returns the value of the key "actor NAME: KEY", or an empty string.
  [[nodiscard]] static std::string property(const Manifest::Properties& all, const ActorType& actor,
                                            std::string_view key) {
    const auto found = all.find(fmt::format("actor {}: {}", actor.name, key));
    return found != all.end() ? found->second : "";
  }
  [[nodiscard]] static bool retires(const ActorType& actor, std::string_view name) {
    return std::ranges::count(actor.table().code(0).retires, name) != 0;
  }
  /// Returns what an actor type of the old release has become, or null.
  [[nodiscard]] const ActorType* successor_of(const std::string& name) const {
    return application_.actor(old_.actor_id(name));
  }

  void check_later_release() {
    // The rollback itself has taken a number of the data, which the program may skip too.
    const bool is_rolled_back = plan_.from < history_.rolled_back_release;
    const std::uint32_t highest = is_rolled_back ? history_.rolled_back_release + 2 : plan_.from + 1;
    if (plan_.to > highest && scope_ == PlanScope::upgrade)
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
      if (has_hooks && scope_ != PlanScope::upgrade)
        return reject(
            "the journal needs the hooks for From<{}> and From<{}>, but a migration runs the hooks of one release; "
            "record the incident again with a later release, or build its state with send()",
            plan_.hooks_from, from);
      if (has_hooks)
        return reject(
            "the hooks for From<{0}> and From<{1}> have both not run, but an upgrade runs the hooks of one "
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
          "this program has a hook for From<{}>, but the data has already belonged to a release {} without "
          "that hook; set `.release = {}`",
          plan_.hooks_from, history_.rolled_back_release, history_.rolled_back_release + 1);
  }

  [[nodiscard]] const ActorType* find_actor_with_hook(std::uint32_t from) const {
    for (const auto& [name, state] : old_.states()) {
      const ActorType* const actor = successor_of(name);
      if (actor == nullptr) continue;
      detail::ConversionPlan conversions(state, from, plan_.to);
      conversions.add(state.root(), actor->table());
      if (conversions.runs_hook() || actor->upgraded_from == from) return actor;
    }
    return nullptr;
  }

  /// Call after the other checks. Puts a summary of the obstacles before their problems.
  void check_rollback() {
    plan_.history.rolled_back_release = std::max(history_.rolled_back_release, plan_.from);
    std::string obstacles;
    if (!plan_.is_compatible() || old_.states() != application_.manifest().states()) {
      for (const std::string& change : listed_changes(application_.manifest(), old_))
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
    return fmt::format("upgraded() or a migrate() hook of {} has run in the upgrade to release {}",
                       actor != nullptr ? actor->name : "a later actor type", history_.oldest_release);
  }

  void check_actor(const std::string& name, const StateDescriptor& state) {
    const ActorType* const actor = successor_of(name);
    if (actor == nullptr) return check_removed_actor(name);

    detail::ConversionPlan conversions(state, plan_.hooks_from, plan_.to);
    conversions.add(state.root(), actor->table());
    for (const StateChange& problem : conversions.problems()) reject("actor {}: {}", name, problem.text());
    for (const StateChange& action : conversions.actions()) add_action(name, action);
    for (const auto& [from, path] : conversions.earlier_hooks()) {
      const std::string hook = describe_migrate(from, path);
      if (property(before_, *actor, detail::hook_key(from, path)).empty()) {
        reject_late_hook(*actor, hook, from);
      } else {
        list_idle_hook(*actor, hook, earlier_run(from));
      }
    }
    list_hooks_of_new_types(*actor, &conversions);

    ActorUpgrade& upgrade = plan_.actors[actor->id];
    upgrade = {.runs_hook = conversions.runs_hook(), .adds_field = conversions.adds_field()};
    plan_upgraded(*actor, upgrade);
    plan_timers(*actor, upgrade);
    if (scope_ == PlanScope::upgrade) check_clients(*actor);
    const bool has_larger_answers = check_calls(*actor);
    if (has_larger_answers || !conversions.actions().empty() || !upgrade.cancelled_timers.empty() ||
        state != application_.manifest().states().at(actor->name))
      plan_.migrated_actors.push_back(name);
  }

  void check_removed_actor(const std::string& name) {
    if (std::ranges::count(application_.retired_actors(), name) != 0)
      return plan_.changes.push_back(fmt::format("actor type {} is retired, so its actors are deleted", name));
    if (application_.manifest().actor_id(name) != 0)
      return reject(
          "actor {} would be lost, because its Renames give it another first name than in the data; list each "
          "rename that the type has had, oldest first, and no other pair that ends in its name",
          name);
    reject(
        "actor {0} would be lost; to delete all actors of this type, pass `.retired_actors = {{\"{0}\"}}` to "
        "lockstep::run(), or to rename it, add `using Renames = lockstep::Renames<\"{0}\", \"NEW_NAME\">;` to it",
        name);
  }

  void list_idle_hook(const ActorType& actor, std::string_view hook, std::string_view reason) {
    plan_.idle_hooks.push_back(fmt::format("actor {}: {}, which will not run: {}", actor.name, hook, reason));
  }

  /// Says when a hook that the old manifest lists has run. An upgrade after a rollback can skip releases.
  [[nodiscard]] std::string earlier_run(std::uint32_t from) const {
    const bool may_have_skipped = from <= history_.rolled_back_release;
    return fmt::format("it ran in the upgrade to release {}{}, unless the data is newer", from + 1,
                       may_have_skipped ? " or a later one" : "");
  }

  /// Lists the hooks of the structs to which `conversions`, which may be null, converts no value.
  void list_hooks_of_new_types(const ActorType& actor, const detail::ConversionPlan* conversions) {
    std::set<std::uint32_t> seen;
    const auto visit = [&](const auto& self, detail::TargetType type, const std::string& path) -> void {
      if (!seen.insert(type.index).second) return;

      for (const detail::MigrateHook& hook : type.code().hooks)
        if (conversions == nullptr || !conversions->converts_to(type.code()))
          list_idle_hook(actor, describe_migrate(hook.from, path), "no old value becomes that struct");
      for (std::size_t i = 0; i < type->parts.size(); ++i)
        self(self, type.part(i), detail::path_of_part(path, *type, i));
    };
    visit(visit, {&actor.table()}, "");
  }

  void list_hooks_of_new_actor(const ActorType& actor) {
    list_hooks_of_new_types(actor, nullptr);
    if (actor.upgraded_from != 0) list_idle_hook(actor, describe_upgraded(actor), "the actor type is new");
  }

  /// Rejects a hook for an earlier upgrade that the old manifest does not list.
  void reject_late_hook(const ActorType& actor, const std::string& hook, std::uint32_t from) {
    if (from >= plan_.from) return;  // The upgrade skips that release, and choose_hooks() has seen the hook.
    const bool has_never_run = history_.oldest_release != 0 && history_.oldest_release <= from;
    // Before a rollback, the later releases may have deleted the hook.
    const bool is_unknown = plan_.to < plan_.from || (old_version() < first_version_with_hooks && !has_never_run);
    if (is_unknown)
      return warn("actor {}: {}, and the data does not record whether that has run; it will not run now", actor.name,
                  hook);
    reject(
        "actor {0}: {1}, which would never run, because the data is already at release {2}, whose program lacks it; "
        "change it to From<{2}> and set `.release = {3}`, or delete it if an earlier program has run it",
        actor.name, hook, plan_.from, plan_.from + 1);
  }

  void plan_upgraded(const ActorType& actor, ActorUpgrade& upgrade) {
    const std::uint32_t from = actor.upgraded_from;
    const std::string hook = describe_upgraded(actor);
    upgrade.runs_upgraded = from == plan_.hooks_from && from < plan_.to;
    upgrade.keeps_upgraded = from != 0 && number_after(property(before_, actor, "hook upgraded()"), "<") == from;
    if (upgrade.runs_upgraded)
      return plan_.changes.push_back(fmt::format("actor {}: upgraded() runs for each existing actor", actor.name));

    if (from >= plan_.to) {
      reject("actor {}: {}, but this program declares release {}; set `.release = {}`", actor.name, hook, plan_.to,
             from + 1);
    } else if (from != 0 && !upgrade.keeps_upgraded) {
      reject_late_hook(actor, hook, from);
    } else if (from != 0) {
      list_idle_hook(actor, hook, earlier_run(from) + "; only an actor that still waits for it runs it");
    }
    warn_of_start(actor);
  }

  /// A new or changed start() usually sets a timer for a new message.
  void warn_of_start(const ActorType& actor) {
    const auto is_new_message = [&](const Handler& handler) {
      return !handler.is_accepted() &&
             property(before_, actor, fmt::format("message {}", handler.message_name)).empty();
    };
    const bool is_new =
        old_version() >= first_version_with_hooks && property(before_, actor, "declaration start()").empty();
    if (actor.start == nullptr || !(is_new || std::ranges::any_of(actor.handlers, is_new_message))) return;
    warn(
        "actor {}: start() does not run for existing actors; if they need a new timer, set it in `void "
        "upgraded(lockstep::From<{}>, lockstep::Context&)`",
        actor.name, plan_.from);
  }

  void plan_timers(const ActorType& actor, ActorUpgrade& upgrade) {
    for (const auto& [message, use] : properties_under(before_, fmt::format("actor {}: message ", actor.name))) {
      const Handler* const handler = application_.find(actor.id, name_id(message));
      if (use.contains("query") || !retires(actor, message) || (handler != nullptr && !handler->is_query())) continue;
      upgrade.cancelled_timers.push_back(name_id(message));
      plan_.changes.push_back(fmt::format("actor {}: any timers of {} are cancelled", actor.name, message));
    }
  }

  /// Checks that each name of the old release still leads to the same actors.
  void check_names() {
    for (const auto& [name, id] : stored_.actor_ids()) {
      const std::uint32_t new_id = application_.manifest().actor_id(name);
      if (new_id != 0 && new_id != id)
        reject("old clients of {} would reach the actors of another type; give that type another name", name);

      const ActorType* const actor = application_.actor(id);
      if (actor == nullptr) continue;
      if (stored_.states().contains(name) && name != actor->name)
        plan_.changes.push_back(fmt::format("actor type {} is renamed to {}", name, actor->name));
      if (new_id == 0 && !retires(*actor, name))
        reject("actor {0}: old clients can no longer call it {1}; keep that name in Renames, or add it to Retires",
               actor->name, name);
    }
  }

  void check_clients(const ActorType& actor) {
    check_accepted_messages(actor);
    check_events(actor);
    check_linked_calls(actor);
    warn_of_fewer_actors(actor);
    warn_of_new_replies(actor);

    for (const auto& [stream, access] : properties_under(before_, fmt::format("actor {}: stream ", actor.name))) {
      if (access == "public" && property(after_, actor, "stream " + stream) != access)
        warn("actor {}: clients can no longer subscribe to the stream {}", actor.name, stream);
    }
    const std::string relay = property(before_, actor, "declaration relay");
    if (!relay.empty() && relay != std::to_string(actor.relay))
      warn("the GroupLink no longer accepts the principal {}; give the relay a credential for {}", relay, actor.relay);
  }

  /// Another group may call any message that the link lists and the actor handles.
  void check_linked_calls(const ActorType& actor) {
    const ActorType* const link = application_.actor(detail::link_type);
    if (link == nullptr || link == &actor) return;
    for (const auto& [message, answer] : properties_under(before_, fmt::format("actor {}: call ", link->name))) {
      if (property(before_, actor, "message " + message).empty() || retires(actor, message)) continue;
      if (link->find_call(name_id(message)) != nullptr && application_.find(actor.id, name_id(message)) != nullptr)
        continue;
      reject(
          "actor {0}: other groups can no longer call it with {1}; keep its handler and its Call in the GroupLink, or "
          "add `using Retires = lockstep::Retires<\"{1}\">;` to the actor",
          actor.name, message);
    }
  }

  /// Warns of the changes that make a message fail if its actor does not exist yet.
  void warn_of_fewer_actors(const ActorType& actor) {
    for (const Handler& handler : actor.handlers) {
      const std::string use = property(before_, actor, fmt::format("message {}", handler.message_name));
      if (use.contains("Creates") && !handler.creates && !handler.is_query())
        warn("actor {}: {} no longer creates the actor, and fails with no_actor instead", actor.name,
             handler.message_name);
    }
    if (!property(before_, actor, "declaration queries_initial_state").empty() && !actor.queries_initial_state)
      warn("actor {}: a query of a missing actor now fails with no_actor", actor.name);

    const KeyRule keys = old_keys(actor);
    if (keys.kind != actor.keys.kind || !includes_keys(actor.keys, keys))
      warn("actor {}: a message now fails unless its key is {}", actor.name, actor.keys.describe());
  }

  [[nodiscard]] KeyRule old_keys(const ActorType& actor) const {
    const std::string text = property(before_, actor, "Keys");
    KeyRule keys = old_.keys(actor.name);
    if (keys.kind == KeyRule::Kind::string)
      keys.max_bytes = static_cast<std::uint32_t>(number_after(text, " at most "));
    if (keys.is_integer() && !text.empty()) keys = {number_after(text, ""), number_after(text, " to ")};
    return keys;
  }

  void warn_of_new_replies(const ActorType& actor) {
    for (const Handler& handler : actor.handlers) {
      const std::string prefix = fmt::format("actor {}: declaration ReplyTo {} ", actor.name, handler.message_name);
      const Manifest::Properties known = properties_under(before_, prefix);
      for (const auto& [reply, value] : properties_under(after_, prefix)) {
        if (!known.empty() && !known.contains(reply))
          warn("actor {}: old clients may not expect the outcome {} of {}", actor.name, reply, handler.message_name);
      }
    }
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
      if (!use.starts_with("Accepts") || retires(actor, message)) continue;
      const Handler* const handler = application_.find(actor.id, name_id(message));
      if (handler != nullptr && handler->is_accepted() && handler->is_query() == use.contains("query")) continue;
      reject(
          "actor {0}: old clients can no longer send the {1} {2}; keep its handler, or add `using Retires = "
          "lockstep::Retires<\"{2}\">;` to the actor",
          actor.name, use.contains("query") ? "query" : "request", message);
    }
  }

  /// Returns the Access that the old release gave to "message NAME" or "stream NAME", or nullopt if it had none such.
  [[nodiscard]] std::optional<Access> old_access(const ActorType& actor, const std::string& subject) const {
    const std::string use = property(before_, actor, subject);
    if (use.empty()) return std::nullopt;
    if (!use.starts_with("Accepts") && use != "public") return Access::none;
    if (old_version() < first_version_with_access) return Access::users;

    const std::string text = property(before_, actor, "access to " + subject);
    if (text.empty()) return Access::services;
    return text == access_text(Access::owner) ? Access::owner : Access::users;
  }

  /// Returns the name of the old stream whose stored events `stream` gets, or an empty string.
  [[nodiscard]] std::string old_stream_name(const ActorType& actor, const StreamType& stream) const {
    for (const auto& [name, use] : properties_under(before_, fmt::format("actor {}: stream ", actor.name)))
      if (detail::name_after_renames(&actor.table().code(0), name) == stream.name) return name;
    return "";
  }

  /// Lists each change in what clients and other groups can reach. See docs/reference/migration.md#wider-access.
  void list_access_changes() {
    for (const ActorType& actor : application_.actors()) {
      if (actor.is_link()) {
        compare_link_access(actor);
        continue;
      }

      std::vector<std::string> lost;
      for (const Handler& handler : actor.handlers) compare_message_access(actor, handler, lost);
      for (const StreamType& stream : actor.streams) compare_stream_access(actor, stream, lost);
      compare_key_access(actor);
      if (!lost.empty())
        warn("actor {}: users with signed tokens lose access to {}; to keep it, use ForUsers or for_users()",
             actor.name, join(lost, ", "));
    }
  }

  /// `old` is nullopt for a new message or stream. Adds `subject` to `lost` if users lose access to it.
  void compare_access(const ActorType& actor, const std::string& subject, std::optional<Access> old, Access access,
                      std::vector<std::string>& lost) {
    const Access before = old.value_or(Access::none);
    const bool concerns_users = std::max(before, access) > Access::services;
    const bool was_internal = old == Access::none;
    if (before == access || !(concerns_users || was_internal)) return;

    const std::string change = fmt::format("actor {}: {} is open to {}, instead of {}", actor.name, subject,
                                           access_text(access), access_text(before));
    if (access > before) return warn_of_wider_access("{}", change);
    plan_.changes.push_back(change);
    lost.push_back(subject);
  }

  void compare_message_access(const ActorType& actor, const Handler& handler, std::vector<std::string>& lost) {
    const std::string subject = fmt::format("message {}", handler.message_name);
    const std::string use = property(before_, actor, subject);
    compare_access(actor, subject, old_access(actor, subject), handler.access, lost);
    if (use.empty() || handler.access <= Access::services || handler.is_query()) return;

    if (use.contains("query"))
      warn_of_wider_access("actor {}: {} was a query, and now lets users change the actor", actor.name, subject);
    else if (handler.creates && !use.contains("Creates"))
      warn_of_wider_access("actor {}: {} now lets users create actors", actor.name, subject);
  }

  void compare_stream_access(const ActorType& actor, const StreamType& stream, std::vector<std::string>& lost) {
    const std::string old_name = old_stream_name(actor, stream);
    const std::string subject = fmt::format("stream {}", stream.name);
    compare_access(actor, subject, old_access(actor, "stream " + old_name), stream.access, lost);
    if (!stream.is_public()) return;

    for (const std::string_view guarded : {"stream", "events of"}) {
      const std::string key = fmt::format("declaration may_read() for {} ", guarded);
      const bool had_check = !property(before_, actor, key + old_name).empty();
      const bool has_check = !property(after_, actor, key + std::string(stream.name)).empty();
      if (had_check && !has_check)
        warn_of_wider_access("actor {}: may_read() no longer checks the {} {}", actor.name, guarded, stream.name);
    }
  }

  void compare_key_access(const ActorType& actor) {
    const auto admits_users = [](const auto& each) { return each.access > Access::services; };
    const bool has_users =
        std::ranges::any_of(actor.handlers, admits_users) || std::ranges::any_of(actor.streams, admits_users);
    if (!has_users || !old_.states().contains(actor.name)) return;

    if (const KeyRule keys = old_keys(actor); !includes_keys(keys, actor.keys))
      warn_of_wider_access("actor {}: the key that a user names can be {}, instead of {}", actor.name,
                           actor.keys.describe(), keys.describe());
  }

  /// Another group can call each actor that handles a message of the link, even one in Receives.
  void compare_link_access(const ActorType& link) {
    const std::string relay = property(before_, link, "declaration relay");
    if (!relay.empty() && relay != std::to_string(link.relay))
      warn_of_wider_access("the GroupLink accepts the principal {}, instead of {}", link.relay, relay);

    for (const CallType& call : link.calls) {
      const bool was_listed = !property(before_, link, fmt::format("call {}", call.request_name)).empty();
      for (const ActorType& actor : application_.actors()) {
        if (actor.is_link() || application_.find(actor.id, name_id(call.request_name)) == nullptr) continue;
        const bool was_handled = !property(before_, actor, fmt::format("message {}", call.request_name)).empty();
        if (!was_listed || !was_handled)
          warn_of_wider_access("actor {}: other groups can now call it with {}", actor.name, call.request_name);
      }
    }
  }

  void check_events(const ActorType& actor) {
    const detail::TypeCode& code = actor.table().code(0);
    for (const auto& [key, value] : properties_under(before_, fmt::format("actor {}: event ", actor.name))) {
      const std::string event = key.substr(0, key.find(' '));
      const std::string old_name = key.substr(key.rfind(' ') + 1);
      const StreamType* const stream = actor.find_stream(name_id(detail::name_after_renames(&code, old_name)));
      if (stream == nullptr || stream->find_event(name_id(event)) != nullptr) continue;
      if (retires(actor, event)) continue;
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
      for (const auto& [name, id] : stored_.actor_ids())
        if (stored_.actor_id(actor.name) == 0 && id != actor.id && application_.actor(id) != nullptr)
          check(name, actor.name);
      for (const Handler& handler : actor.handlers)
        for (const auto& [name, use] : messages)
          if (handler.is_accepted() && !messages.contains(handler.message_name) && use.starts_with("Accepts"))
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

  const Manifest& stored_;
  const Manifest old_;  // Like stored_, but its actor types have their new names.
  const ReleaseHistory history_;
  const PlanScope scope_;
  const Application& application_;
  Manifest::Properties before_;
  Manifest::Properties after_;
  UpgradePlan plan_;
};

}  // namespace

bool UpgradePlan::runs_hooks() const {
  return std::ranges::any_of(actors,
                             [](const auto& each) { return each.second.runs_hook || each.second.runs_upgraded; });
}

std::string UpgradePlan::text() const {
  std::string lines = fmt::format("plan from release {} to release {}:\n", from, to);
  for (const std::string& change : changes) lines += fmt::format("  {}\n", change);
  for (const std::string& problem : problems) lines += fmt::format("  rejected: {}\n", problem);
  if (!is_compatible()) return lines;
  for (const std::string& hook : idle_hooks) lines += fmt::format("  {}\n", hook);
  for (const std::string& warning : warnings) lines += fmt::format("  warning: {}\n", warning);
  if (!wider_access.empty()) lines += "  access widens, so the upgrade needs --confirm\n";
  for (const std::string& actor : migrated_actors) lines += fmt::format("  every {} actor is migrated\n", actor);
  return migrated_actors.empty() ? lines + "  no actor needs migration\n" : lines;
}

UpgradePlan plan_upgrade(const Manifest& old, const Application& application, const ReleaseHistory& history,
                         PlanScope scope) {
  return UpgradePlanner(old, application, history, scope).run();
}

}  // namespace lockstep
