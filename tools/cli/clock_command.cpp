// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/clock_command.hpp"

#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>
#include <string>

#include "base/json_text.hpp"
#include "server/admin/admin_client.hpp"
#include "tools/cli/admin_options.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct ClockAcceptOptions {
  std::string admin;
  bool json = false;
};

Result<void> accept_clock(const ClockAcceptOptions& options) {
  constexpr int timeout_ms = 10'000;
  const auto at = LOCKSTEP_TRY(parse_admin_address(options.admin));
  nlohmann::json page = parse_json(LOCKSTEP_TRY(admin_post(at, "/clock/accept", timeout_ms)));
  if (!page.is_object() || page["schema"] != "lockstep.clock.accept/1" || !page["message"].is_string())
    return fail(ErrorCode::incomplete,
                fmt::format("{}: the reply is not valid lockstep.clock.accept/1 JSON", options.admin));
  const auto message = page["message"].get<std::string>();
  if (page["outcome"] != "done")
    return fail(page["outcome"] == "rejected" ? ErrorCode::usage : ErrorCode::incomplete,
                fmt::format("{}: {}", options.admin, message));
  fmt::print("{}\n", options.json ? json_text(page) : message);
  return {};
}

}  // namespace

void add_clock(cli::Command parent) {
  auto options = std::make_shared<ClockAcceptOptions>();
  cli::Command group = parent.add("clock", "Manage the cluster time, which timestamps messages");
  cli::Command command = group.add(
      "accept", "Move cluster time forward to a node's clock. Timers that become due fire; this cannot be undone",
      [options] {
        const auto done = accept_clock(*options);
        return done ? ExitCode::success : report(done.error());
      });
  command.text("--admin", &options->admin, "Admin address (HOST:PORT) of the leader or standalone node").required();
  add_admin_options(command);
  command.json_flag(&options->json);
}

}  // namespace lockstep
