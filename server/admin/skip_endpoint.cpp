// SPDX-License-Identifier: Apache-2.0
#include "server/admin/skip_endpoint.hpp"

#include <chrono>
#include <nlohmann/json.hpp>

#include "base/json_text.hpp"

namespace lockstep::cluster {
namespace {

Result<void> decide_skip(Replicator& replicator, std::map<std::string, std::string>& parameters) {
  constexpr std::chrono::milliseconds patience(1800);  // The HTTP server closes a connection after two seconds.
  const auto id = InvocationId::parse(parameters["invocation"]);
  const std::string& ignore = parameters["ignore_unreachable"];
  if (!id || parameters.size() != 2 || (!ignore.empty() && ignore != "yes"))
    return fail(ErrorCode::usage, "skip takes invocation=BATCH.SHARD.ORDINAL and optionally ignore_unreachable=yes");
  auto outcome = replicator.request_skip(*id, !ignore.empty());
  if (outcome.wait_for(patience) == std::future_status::ready) return outcome.get();
  return fail(ErrorCode::incomplete, "the cluster has not yet agreed to skip this invocation; run the command again");
}

}  // namespace

std::string handle_skip_request(Replicator& replicator, std::map<std::string, std::string> parameters) {
  nlohmann::json page{{"schema", "lockstep.cluster.skip/1"}, {"outcome", "done"}, {"message", ""}};
  if (const auto decided = decide_skip(replicator, parameters); !decided) {
    page["outcome"] = decided.error().code == ErrorCode::usage ? "rejected" : "incomplete";
    page["message"] = decided.error().message;
  }
  return json_text(page);
}

}  // namespace lockstep::cluster
