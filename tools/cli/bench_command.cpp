// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/bench_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <memory>

#include "runtime/core/genesis.hpp"
#include "tools/cli/client_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"
#include "tools/load/load.hpp"
#include "tools/load/load_report.hpp"

namespace lockstep {
namespace {

struct BenchOptions {
  Program program;
  ClientFlags client;
  LoadOptions load;       ///< The addresses and credentials are taken from `client`.
  std::string hgrm_file;  ///< Optional HdrHistogram output file.
  std::string workload;
  bool json = false;
};

/// Adapts Program::load to the load generator.
class ProgramWorkload final : public Workload {
 public:
  explicit ProgramWorkload(const BenchOptions& options)
      : load_(options.program.load), name_(options.workload), builder_(message_bytes_limit) {}

  Result<void> check_name() {
    std::vector<std::string> offered;
    LoadCommand command(builder_, name_, &offered);
    load_(0, command);
    if (name_.empty() || std::ranges::count(offered, name_) != 0) return {};
    return fail(ErrorCode::usage,
                fmt::format("unknown workload '{}'; available workloads: {}", name_, choices_text(offered)));
  }

  LoadRequest make(std::uint64_t index) override {
    LoadCommand command(builder_, name_);
    load_(index, command);
    return {command.is_query() ? wire::FrameKind::query : wire::FrameKind::request, command.to(),
            command.message_type(), command.payload()};
  }

 private:
  void (*load_)(std::uint64_t, LoadCommand&);
  std::string name_;
  MessageBuilder builder_;
};

Result<void> write_hgrm(const std::string& path, const LoadResult& result) {
  std::FILE* file = std::fopen(path.c_str(), "we");
  if (file == nullptr) return fail(ErrorCode::io, fmt::format("cannot write {}", path));
  const std::string text = result.latency_ns.hgrm();
  const bool written = std::fwrite(text.data(), 1, text.size(), file) == text.size();
  if (std::fclose(file) != 0 || !written) return fail(ErrorCode::io, fmt::format("cannot write {}", path));
  return {};
}

ExitCode bench_command(const BenchOptions& options) {
  const auto at = options.client.resolve();
  if (!at) return report(at.error());
  if (const auto named = ProgramWorkload(options).check_name(); !named) return report(named.error());
  LoadOptions load = options.load;
  load.security = at->security;
  load.others = at->others;
  load.discover = at->discover;
  load.host = at->host;
  load.port = at->port;
  const auto factory = [&](std::uint32_t) { return std::make_unique<ProgramWorkload>(options); };
  Progress progress("loading", "requests", load.requests);
  const auto result = run_load(load, factory, [&](std::uint64_t replied) { progress.update(replied); });
  progress.finish();
  if (!result) return report(result.error());
  fmt::print("{}", options.json ? load_json(load, *result) + "\n" : load_text(load, *result));
  if (!options.hgrm_file.empty())
    if (const auto written = write_hgrm(options.hgrm_file, *result); !written) return report(written.error());
  if (result->disconnected) return ExitCode::system_error;
  return result->complete() && result->rejected == 0 ? ExitCode::success : ExitCode::incomplete;
}

}  // namespace

void add_bench(cli::Command parent, const Program& program) {
  auto options = std::make_shared<BenchOptions>();
  cli::Command command = parent.add("bench", "Send this program's workload to a node and print latency percentiles",
                                    [options] { return bench_command(*options); });
  options->program = program;
  options->load.requests = 1'000'000;
  options->client.add_to(command);
  command.integer("--requests", &options->load.requests, "Number of requests", 1);
  command.rate("--rate", &options->load.rate, "Requests per second (open loop); 0 sends as fast as replies arrive");
  command.integer("--connections", &options->load.connections, "Number of connections", 1, 10'000);
  command.integer("--depth", &options->load.depth, "Requests in flight per connection", 1, 4096);
  command.integer("--threads", &options->load.threads, "Number of sending threads", 1, 64);
  command.integer("--warmup", &options->load.warmup, "Number of initial requests to exclude from the results");
  command.text("--workload", &options->workload, "Send this named workload instead of the program's default one");
  command.flag("--spin", &options->load.spin, "Poll for replies instead of sleeping");
  command.text("--hgrm", &options->hgrm_file, "Write the latency distribution to this file");
  command.json_flag(&options->json);
}

}  // namespace lockstep
