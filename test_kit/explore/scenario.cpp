// SPDX-License-Identifier: Apache-2.0
#include "test_kit/explore/scenario.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <nlohmann/json.hpp>
#include <set>

#include "base/text.hpp"
#include "lockstep/time.hpp"
#include "replay/core/record_printer.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep::explore {
namespace {

std::string replaced(std::string text, std::string_view from, std::string_view to) {
  for (std::size_t at = 0; (at = text.find(from, at)) != std::string::npos; at += to.size())
    text.replace(at, from.size(), to);
  return text;
}

std::string cpp_actor(const ActorType& type) {
  std::string name = type.printed_type;
  name = name.substr(name.find("A = ") + 4);
  name.pop_back();
  return replaced(replaced(name, "{anonymous}::", ""), "(anonymous namespace)::", "");
}

std::string cpp_duration(std::int64_t ns) {
  constexpr std::pair<std::int64_t, const char*> units[] = {{3'600'000'000'000, "hours"},
                                                            {60'000'000'000, "minutes"},
                                                            {1'000'000'000, "seconds"},
                                                            {1'000'000, "milliseconds"}};
  for (const auto& [unit_ns, name] : units)
    if (ns != 0 && ns % unit_ns == 0) return fmt::format("std::chrono::{}({})", name, ns / unit_ns);
  return fmt::format("std::chrono::nanoseconds({})", ns);
}

std::string cpp_string(std::string_view text) {
  return text.contains(")\"") ? fmt::format("R\"text({})text\"", text) : fmt::format("R\"({})\"", text);
}

/// Returns the number of steps in the batch that starts at `first`, without its `end_batch`. Returns 0 unless the step
/// at `first` is a journaled request.
std::size_t batch_size(const std::vector<Step>& steps, std::size_t first) {
  std::size_t end = first;
  while (steps[first].seq != 0 && end < steps.size() && steps[end].kind != Action::Kind::end_batch) ++end;
  return end - first;
}

/// Calls line(step) for each step that is not implied, and open() and close() around a batch of several steps.
void lay_out(const std::vector<Step>& steps, const auto& open, const auto& line, const auto& close) {
  for (std::size_t i = 0; i < steps.size(); ++i) {
    const std::size_t size = batch_size(steps, i);
    if (size > 1) open();
    for (std::size_t k = 0; k < std::max<std::size_t>(size, 1); ++k) line(steps[i + k], size > 1);
    if (size > 1) close();
    i += size;
  }
}

}  // namespace

std::size_t Scenario::requests() const {
  return static_cast<std::size_t>(std::ranges::count(steps, Action::Kind::request, &Step::kind));
}

fbs::TimeKind time_kind_of(const nlohmann::json& value) {
  const auto* const text = value.get_ptr<const std::string*>();
  if (text == nullptr) return fbs::TimeKind::none;
  return parse_time(*text)       ? fbs::TimeKind::time
         : parse_duration(*text) ? fbs::TimeKind::duration
                                 : fbs::TimeKind::none;
}

std::optional<Int128> number_in(const nlohmann::json& value) {
  if (value.is_number_unsigned()) return value.get<std::uint64_t>();
  if (value.is_number_integer()) return value.get<std::int64_t>();
  const auto* const text = value.get_ptr<const std::string*>();
  if (text == nullptr) return std::nullopt;
  if (const std::optional<Time> time = parse_time(*text)) return time->time_since_epoch().count();
  if (const std::optional<Duration> duration = parse_duration(*text)) return duration->count();
  if (std::ranges::count(*text, '.') != 1) return std::nullopt;

  std::string digits = *text;
  digits.erase(digits.find('.'), 1);
  std::int64_t units = 0;
  const auto [end, error] = std::from_chars(digits.data(), digits.data() + digits.size(), units);
  if (error != std::errc{} || end != digits.data() + digits.size()) return std::nullopt;
  return units;
}

void for_each_scalar(nlohmann::json& value, const std::string& name,
                     const std::function<void(const std::string&, nlohmann::json&)>& visit) {
  if (!value.is_structured()) return visit(name, value);
  for (auto each = value.begin(); each != value.end(); ++each)
    for_each_scalar(*each, value.is_object() ? each.key() : name, visit);
}

bool is_unsuccessful(std::string_view outcome) {
  constexpr std::string_view marks[] = {"trap ",    "refused ", "Refus", "Reject",  "Denied",
                                        "Declined", "Error",    "Fail",  "Invalid", "NotFound"};
  return std::ranges::any_of(marks, [&](std::string_view mark) { return outcome.contains(mark); });
}

bool are_related(std::string_view a, std::string_view b) {
  if (a.size() > b.size()) std::swap(a, b);
  return a == b || (a.size() >= 2 && b.contains(a)) || (a.ends_with("_id") && b.contains(a.substr(0, a.size() - 3))) ||
         (b.ends_with("_id") && a.contains(b.substr(0, b.size() - 3)));
}

std::size_t joined_requests(const Scenario& scenario) {
  std::size_t joined = 0;
  for (bool is_open = false; const Step& step : scenario.steps) {
    if (step.kind == Action::Kind::request || step.seq != 0) {
      if (is_open) ++joined;
      is_open = step.seq != 0;
    }
    if (step.kind == Action::Kind::end_batch) is_open = false;
  }
  return joined;
}

bool is_concurrent(const Scenario& scenario) {
  return joined_requests(scenario) != 0 || scenario.limits.max_rounds != Limits{}.max_rounds ||
         std::ranges::any_of(scenario.steps, [](const Step& step) { return step.duration_ns != 0; });
}

std::vector<std::string> changed_limits(const Limits& limits) {
  std::vector<std::string> changed;
  for (const LimitField& field : limit_fields())
    if (field.get(limits) != field.get(Limits{}))
      changed.push_back(fmt::format("{} = {}", field.name, field.get(limits)));
  return changed;
}

std::vector<std::string> describe(const Scenario& scenario, const Application& application) {
  const auto text_of = [&](const Step& step) -> std::string {
    switch (step.kind) {
      case Action::Kind::request:
        return fmt::format(
            "{}: {} {} {:.300}{}{}{}{}{:.200}", step.seq != 0 ? fmt::format("seq {}", step.seq) : "query",
            detail::actor_name(application.actor(step.target.type)->name, step.target),
            application.message_name(step.message_type), step.fields,
            step.principal != anonymous ? fmt::format(" as principal {}", step.principal) : "",
            step.outcome.empty() ? "" : "  ->  ", step.outcome, step.reply.empty() ? "" : " ", step.reply);
      case Action::Kind::end_batch:
        return "a batch without requests runs";
      case Action::Kind::advance:
        return step.duration_ns == 0 ? "the due messages and timers run" : period_text(step.duration_ns) + " pass";
      case Action::Kind::skip_time:
        return period_text(step.duration_ns) + " pass before the node runs another batch";
      case Action::Kind::fail_call:
        return fmt::format("the next call with {} fails", application.message_name(step.message_type));
      case Action::Kind::deliver:
        return fmt::format("seq {}: the relay {}", step.seq, step.fields);
      case Action::Kind::repeat_delivery:
        return fmt::format("seq {}: the relay repeats its last delivery for {}", step.seq,
                           step.target.string_key.view());
      case Action::Kind::open_session:
        return "a client opens a session for the following requests";
      case Action::Kind::end_session:
        return "that session ends";
      case Action::Kind::save_objects:
        return "the hosted objects are saved and constructed again";
      case Action::Kind::restart:
        break;
    }
    return "the node restarts from a snapshot";
  };
  std::vector<std::string> lines;
  if (const auto limits = changed_limits(scenario.limits); !limits.empty())
    lines.push_back("with [genesis] " + join(limits, ", "));
  lay_out(
      scenario.steps, [&] { lines.emplace_back("in one batch:"); },
      [&](const Step& step, bool is_inside) {
        const bool has_timer = step.kind != Action::Kind::request && !step.outcome.empty();
        lines.push_back((is_inside ? "  " : "") + text_of(step) + (has_timer ? "  ->  timer " + step.outcome : ""));
      },
      [] {});
  return lines;
}

std::string test_code(const Scenario& scenario, const Failure& failure, const Application& application,
                      const std::string& function, const std::string& snapshot) {
  std::string code = fmt::format(
      "// Add this function to a test that includes <lockstep/test_kit.hpp> and the actors, and call it.\n"
      "// Until the bug is fixed, it throws: {}.\nvoid {}() {{\n  lockstep::TestKitOptions options;\n",
      failure.title, function);
  const auto add = [&](bool is_inside, std::string_view line) {
    code += fmt::format("{}{}\n", is_inside ? "    " : "  ", line);
  };
  add(false, snapshot.empty() ? fmt::format("options.seed = {};", scenario.seed)
                              : fmt::format("options.snapshot = {};", cpp_string(snapshot)));
  if (application.release() != 1) add(false, fmt::format("options.release = {};", application.release()));
  for (const std::string& name : application.retired_actors())
    add(false, fmt::format("options.retired_actors.push_back({});", cpp_string(name)));
  for (const std::string& limit : changed_limits(scenario.limits)) add(false, fmt::format("options.limits.{};", limit));
  add(false, "options.run_deferred = false;");
  add(false, fmt::format("lockstep::TestKit<{}> kit(options);", join(application.actors(), ", ", cpp_actor)));
  std::set<std::string> groups;
  for (const Step& step : scenario.steps)
    if (step.kind == Action::Kind::deliver)
      groups.insert(fmt::format("{{{}, kit}}", cpp_string(step.target.string_key)));
  if (!groups.empty())
    add(false, fmt::format("lockstep::TestRelay relay({{{}}}, /*creates_links=*/false);", join(groups, ", ")));
  Principal principal = anonymous;
  bool has_session = false;
  const auto add_step = [&](const Step& step, bool is_inside) {
    const std::string message = replaced(application.message_name(step.message_type), ".", "::");
    switch (step.kind) {
      case Action::Kind::request:
        if (std::exchange(principal, step.principal) != principal)
          add(is_inside, fmt::format("kit.act_as({}U);", principal));
        return add(is_inside, fmt::format("kit.send_json<{}>(lockstep::ref<{}>({}), {});", message,
                                          cpp_actor(*application.actor(step.target.type)),
                                          step.target.string_key.empty() ? fmt::format("{}U", step.target.key)
                                                                         : cpp_string(step.target.string_key),
                                          cpp_string(step.fields)));
      case Action::Kind::end_batch:
        return add(is_inside, "kit.together([] {});");
      case Action::Kind::advance:
        return add(is_inside, fmt::format("kit.advance({});", cpp_duration(step.duration_ns)));
      case Action::Kind::skip_time:
        return add(is_inside, fmt::format("kit.skip_time({});", cpp_duration(step.duration_ns)));
      case Action::Kind::fail_call:
        return add(is_inside, fmt::format("kit.fail_next_call<{}>();", message));
      case Action::Kind::deliver:
        return add(is_inside, fmt::format("relay.deliver({0}, {0});", cpp_string(step.target.string_key)));
      case Action::Kind::repeat_delivery:
        return add(is_inside, fmt::format("relay.repeat({0}, {0});", cpp_string(step.target.string_key)));
      case Action::Kind::open_session:
        return add(is_inside, std::exchange(has_session, true) ? "session = kit.open_session();"
                                                               : "[[maybe_unused]] auto session = kit.open_session();");
      case Action::Kind::end_session:
        return add(is_inside, "kit.end_session(session);");
      case Action::Kind::save_objects:
        return add(is_inside, "kit.save_objects();");
      case Action::Kind::restart:
        return add(is_inside, "// The fault needs a new process here. TestKit has none, so it may miss the fault.");
    }
  };
  lay_out(scenario.steps, [&] { add(false, "kit.together([&] {"); }, add_step, [&] { add(false, "});"); });
  if (failure.kind == "trap" || failure.kind == "lost_message")
    add(false, fmt::format("kit.expect_no_traps(lockstep::TrapKind::{});", trap_name(failure.trap)));
  if (failure.kind == "stuck_call") add(false, "kit.expect_no_stuck_calls();");
  return code + "}\n";
}

}  // namespace lockstep::explore
