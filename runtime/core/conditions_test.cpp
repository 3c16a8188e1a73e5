// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/conditions.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <fstream>
#include <sstream>
#include <string>

namespace lockstep::conditions_test {

/// Returns the text of a source file from `begin` up to the next `end`.
std::string section_of(const std::string& path, const std::string& begin, const std::string& end) {
  std::ostringstream file;
  file << std::ifstream(path).rdbuf();
  const std::string text = file.str();

  const std::size_t start = text.find(begin);
  REQUIRE_MESSAGE(start != std::string::npos, path, " lacks ", begin);
  return text.substr(start, text.find(end, start + 1) - start);
}

std::string manual_line(const ConditionRow& row) {
  constexpr std::pair<Check, char> letters[] = {
      {live_check, 'L'}, {ready_check, 'R'}, {quorum_check, 'Q'}, {strict_check, 'S'}, {recover_check, 'F'}};
  std::string fails;
  for (const auto& [check, letter] : letters)
    if (row.fails(check)) fails += letter;

  return fmt::format("| `{}` | {} | {} | {}{}|\n", row.name, row.raised_by, row.cleared_by, fails,
                     fails.empty() ? "" : " ");
}

TEST_CASE("the manual lists exactly the rows of the condition table") {
  constexpr std::string_view headings[] = {"Needs an operator", "Catching up", "Serving"};
  for (const MemberState state : {MemberState::needs_operator, MemberState::catching_up, MemberState::serving}) {
    const std::string heading =
        fmt::format("| {} | Raised if | Cleared by | Fails |\n", headings[std::to_underlying(state)]);
    std::string expected = heading + "| --- | --- | --- | --- |\n";
    for (const ConditionRow& row : condition_table())
      if (row.state == state) expected += manual_line(row);

    CHECK(section_of("docs/reference/faults.md", heading, "\n\n") + "\n" == expected);
  }
}

TEST_CASE("the alert of each row reads its condition") {
  for (const ConditionRow& row : condition_table()) {
    if (row.alert.empty()) continue;
    CAPTURE(row.name);
    const std::string rule =
        section_of("deploy/prometheus/alerts.yml", fmt::format("- alert: {}\n", row.alert), "labels:");

    if (row.condition == Condition::unreachable)
      CHECK(rule.contains("up{"));
    else if (rule.contains("lockstep_ready == 0"))
      CHECK(row.fails(ready_check));
    else
      CHECK((rule.contains(fmt::format("lockstep_condition{{name=\"{}\"}} == 1", row.name)) ||
             (rule.contains("lockstep_condition{name=~") && rule.contains(row.name))));
  }
}

TEST_CASE("the most serious symptom decides the state and the reason for each check") {
  Symptoms symptoms(Condition::learner, "no vote");
  CHECK(symptoms.state() == MemberState::serving);
  CHECK(symptoms.why_failing(ready_check) == "");
  CHECK(symptoms.why_failing(quorum_check) == "no vote");

  symptoms.add(Condition::behind, "lags");
  symptoms.add(Condition::wrong_clock, "early");
  symptoms.add(Condition::behind, "repeated");
  CHECK(symptoms.state() == MemberState::needs_operator);
  CHECK(symptoms.why_failing(strict_check) == "early");
  CHECK(symptoms.why_failing(quorum_check) == "lags");
  CHECK(symptoms.why_failing(live_check) == "");
}

}  // namespace lockstep::conditions_test
