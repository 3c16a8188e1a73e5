// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/bisect_command.hpp"

#include <fmt/format.h>

#include <fstream>
#include <nlohmann/json.hpp>

#include "base/join.hpp"
#include "replay/divergence/bisect.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "server/admin/bundle_transfer.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/history_output.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct BisectOptions {
  std::array<std::string, 2> paths;
  bool json = false;
};

/// Prints the source location that wrote a value, and the text of that line if the source file is readable.
void print_store(const SourceFrame& frame) {
  if (frame.file.empty()) return fmt::print("    written by {}\n", frame.function);
  fmt::print("    written at {}:{} in {}\n", frame.file, frame.line, qualified_name(frame.function));
  std::ifstream source(frame.file);
  std::string line;
  for (std::uint32_t number = 0; source && number < frame.line; ++number) std::getline(source, line);
  if (source && !line.empty()) fmt::print("      {} | {}\n", frame.line, line.erase(0, line.find_first_not_of(" \t")));
}

void print_first_difference(const Application& application, const Bisection& found) {
  if (found.invocation) {
    fmt::print("\nThe results first differ in {}\n",
               fmt::to_string(describe_invocation(application, *found.invocation)));
    if (!found.message.empty()) fmt::print("  {:.500}\n", found.message);
  }
  if (found.cause == Bisection::Cause::memory)
    fmt::print("\nThe state of {} changed{}, but no tracked write by a handler explains the change.\n", found.actor,
               found.invocation ? " before that invocation" : "");
  if (found.values_at_batch != 0 && !found.differences.empty())
    fmt::print("\nValues at the end of batch {}:\n", found.values_at_batch);
  for (const ValueDifference& value : found.differences) {
    fmt::print("\n  {}\n    A: {}\n    B: {}\n", value.name, value.values[0], value.values[1]);
    for (const SourceFrame& frame : value.stores) print_store(frame);
  }
}

void print_bisect_advice(const Bisection& found) {
  const auto& [a, b] = found.sides;
  fmt::print("\nA replay on this machine reproduces {}.\n", a.is_reproduced   ? "A"
                                                            : b.is_reproduced ? "B"
                                                                              : "neither A nor B");
  if (!found.hosts_differ_in.empty()) fmt::print("The two hosts differ in: {}\n", join(found.hosts_differ_in, ", "));
  for (const std::string& fact : found.undetermined) fmt::print("Note: {}.\n", fact);
  std::string next = found.cause == Bisection::Cause::memory ? "replay verify --checked" : "replay verify --matrix";
  if (found.cause == Bisection::Cause::handler) next = "replay gdb --at " + found.invocation.value().id.text();
  fmt::print("next: {}\n", next_command(next, b.is_reproduced && !parse_admin_address(b.path) ? b.path : a.path));
}

void print_bisection(const Application& application, const Bisection& found) {
  for (char label = 'A'; const Bisection::Side& side : found.sides)
    fmt::print("{}: {}{}\n", label++, side.path, side.node == 0 ? "" : fmt::format(" (node {})", side.node));
  if (found.cause == Bisection::Cause::none) return fmt::print("equal up to batch {}\n", found.batches.after);
  fmt::print("DIVERGED: equal up to batch {}, different at batch {}\n", found.batches.after, found.batches.last);
  if (found.cause == Bisection::Cause::journal)
    return fmt::print(
        "The two journals hold different records. Compare the output of `journal dump` for those batches.\n");
  if (!found.actors.empty()) fmt::print("actors that differ: {}\n", summarize_actors(found.actors));
  print_first_difference(application, found);
  print_bisect_advice(found);
}

ExitCode bisect_command(const Application& application, const BisectOptions& options) {
  install_crash_handler();
  std::optional<RemoteBundle> remote;
  if (const auto admin = parse_admin_address(options.paths[1])) {
    auto fetched = fetch_bundle(*admin);
    if (!fetched) return report(fetched.error());
    remote = std::move(*fetched);
  }
  Progress progress("replaying", "messages", 0);
  const auto found =
      bisect(application, options.paths, std::move(remote), [&](std::uint64_t seq) { progress.update(seq); });
  progress.finish();
  if (!found) return report(found.error());
  options.json ? print_json_line(*found) : print_bisection(application, *found);
  return found->cause == Bisection::Cause::none ? ExitCode::success : ExitCode::different;
}

}  // namespace

void add_bisect(cli::Command group, const Application& application) {
  auto options = std::make_shared<BisectOptions>();
  cli::Command command = group.add("bisect", "Find the handler call, field and source line where two nodes diverged",
                                   [options, &application] { return bisect_command(application, *options); });
  command.text("A", &options->paths.front(), "Divergence bundle or data directory of one node").required();
  command.text("B", &options->paths.back(), "Divergence bundle, data directory or admin address of another node")
      .required();
  add_admin_options(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
