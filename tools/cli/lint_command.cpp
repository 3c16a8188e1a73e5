// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/commands.hpp"

#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>

#include "base/text.hpp"
#include "replay/checks/lint/lint.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

std::string finding_title(const lint::Finding& finding) {
  const auto& [file, line] = finding.place;
  return fmt::format("{}: {}: {}", file.empty() ? finding.handlers.front() : fmt::format("{}:{}", file, line),
                     finding.rule->name, finding.subject());
}

void print_lint_finding(const lint::Finding& finding) {
  fmt::print("{}\n", finding_title(finding));
  if (!finding.source.empty()) fmt::print("  | {}\n", finding.source);
  fmt::print("  reached from {}\n", finding.handlers.front());
  for (const SourceFrame& frame : finding.chain) fmt::print("    {}\n", frame.text());
  for (const std::string& other : std::span(finding.handlers).subspan(1)) fmt::print("  also from {}\n", other);
  fmt::print("  {}\n\n", finding.rule->advice);
}

void print_lint_report(const lint::Report& result) {
  for (const lint::Finding& finding : result.findings) print_lint_finding(finding);
  for (const lint::Finding& finding : result.accepted)
    fmt::print("{}\n  Accepted: {}\n\n", finding_title(finding), finding.reason);
  for (const lint::Finding& gap : result.not_followed)
    fmt::print("{}\n  Not followed. {}\n\n", finding_title(gap), gap.rule->advice);
  fmt::print("checked {}: {}, {} accepted, {} not followed\n", pluralize(result.handlers, "handler"),
             pluralize(result.findings.size(), "finding"), result.accepted.size(), result.not_followed.size());
  if (!result.findings.empty())
    fmt::print("to accept a finding, add this comment above its line: // lockstep-lint: allow {}: REASON\n",
               result.findings.front().rule->name);
}

ExitCode lint_command(const Application& application, bool as_json) {
  const auto result = lint::check(application);
  if (!result) return report(result.error());
  as_json ? print_json_line(result->json()) : print_lint_report(*result);
  if (!result->findings.empty()) return ExitCode::different;
  return result->is_complete() ? ExitCode::success : ExitCode::incomplete;
}

}  // namespace

void add_lint(cli::Command dev, const Application& application) {
  auto json = std::make_shared<bool>();
  cli::Command command = dev.add("lint", "List the nondeterministic code that handlers can reach",
                                 [&application, json] { return lint_command(application, *json); });
  command.json_flag(json.get());
  command.set_footer(
      "To accept a finding, add this comment above its line: // lockstep-lint: allow RULE: REASON\n"
      "To accept a library, add lockstep::allow_library(NAME, REASON) to the actor's exemptions.\n"
      "Exit status: 0 no findings; 1 findings; 5 debug information, source files or objdump are missing.");
}

}  // namespace lockstep
