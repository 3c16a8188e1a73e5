// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <lockstep/client.hpp>
#include <lockstep/run.hpp>

#include <cstdlib>
#include <deque>
#include <optional>
#include <string>

#include "base/text.hpp"
#include "requests.hpp"
#include "tools/cli/connection_flags.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/parser.hpp"
#include "tools/cli/progress.hpp"

namespace {

using lockstep::ErrorCode;
using lockstep::Result;

constexpr const char* scale_help =
    "`populate` and `bench` must have the same scale, which they read from the environment:\n"
    "  TPCC_WAREHOUSES  2 by default\n"
    "  TPCC_ITEMS       100000 by default\n"
    "  TPCC_CUSTOMERS   In each district; 3000 by default";

Result<tpcc::Scale> read_scale() {
  const auto read = [](const char* name, tpcc::Id& value, tpcc::Id highest) -> Result<void> {
    const char* const text = std::getenv(name);
    if (text != nullptr) value = lockstep::parse_decimal<tpcc::Id>(text).value_or(0);
    if (value >= 1 && value <= highest) return {};
    return lockstep::fail(ErrorCode::usage, fmt::format("{} is '{}'; set it to 1 to {}", name, text, highest));
  };
  tpcc::Scale scale;
  LOCKSTEP_TRY(read("TPCC_WAREHOUSES", scale.warehouses, tpcc::max_warehouses));
  LOCKSTEP_TRY(read("TPCC_ITEMS", scale.items, tpcc::Scale().items));
  LOCKSTEP_TRY(read("TPCC_CUSTOMERS", scale.customers, tpcc::Scale().customers));
  return scale;
}

/// Keeps a few messages in flight, so that the node need not wait for the client. Stops at the first failure.
class Loader {
 public:
  explicit Loader(lockstep::Client client) : client_(std::move(client)) {}

  template <class M>
  void send(auto to, const auto&... fields) {
    constexpr std::size_t max_in_flight = 8;
    if (failure_) return;
    const auto request = client_.send<M>(to, fields...);
    if (!request) return note_failure(request.error().message);
    in_flight_.push_back(*request);
    if (in_flight_.size() == max_in_flight) collect_oldest();
  }

  /// Returns the number of messages.
  Result<std::uint64_t> finish() {
    while (!failure_ && !in_flight_.empty()) collect_oldest();
    progress_.finish();
    if (failure_) return lockstep::fail(ErrorCode::incomplete, *failure_);
    return loaded_;
  }

 private:
  void collect_oldest() {
    const auto reply = client_.collect(in_flight_.front());
    in_flight_.pop_front();
    if (!reply) return note_failure(reply.error().message);
    if (reply->is_refusal()) return note_failure("the node has refused it, as it does if the tables are not empty");
    loaded_ += 1;
    progress_.update(loaded_);
  }
  void note_failure(std::string_view reason) {
    failure_ = fmt::format("cannot load message {}: {}; load into a new data directory", loaded_ + 1, reason);
  }

  lockstep::Client client_;
  std::deque<std::uint64_t> in_flight_;
  std::uint64_t loaded_ = 0;
  std::optional<std::string> failure_;
  lockstep::Progress progress_{"loading", "messages", 0};
};

Result<void> populate(const lockstep::ConnectionFlags& flags, const std::string& addresses) {
  const tpcc::Scale scale = LOCKSTEP_TRY(read_scale());
  auto client = lockstep::Client::connect(LOCKSTEP_TRY(flags.resolve(addresses)));
  if (!client) return lockstep::fail(ErrorCode::io, client.error().message);
  Loader loader(std::move(*client));
  tpcc::send_population(
      scale, [&]<class M>(std::type_identity<M>, auto to, const auto&... fields) { loader.send<M>(to, fields...); });
  const std::uint64_t messages = LOCKSTEP_TRY(loader.finish());
  fmt::print("loaded {} in {} messages\n", lockstep::pluralize(scale.warehouses, "warehouse"), messages);
  return {};
}

int populate_command(int argc, char** argv) {
  lockstep::cli::Parser parser("Load the initial rows into an empty node or cluster", "tpcc populate");
  std::string addresses;
  lockstep::ConnectionFlags flags;
  parser.root().text("--connect", &addresses, "HOST:PORT of the native listeners, separated by commas").required();
  flags.add_to(parser.root());
  parser.root().set_footer(scale_help);
  parser.root().set_action([&] { return lockstep::conclude(populate(flags, addresses)); });
  return static_cast<int>(lockstep::conclude(parser.run(argc, argv)));
}

/// Generates the `bench` workloads: the standard mix, or one kind of transaction.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  static const tpcc::Scale scale = [] {
    const Result<tpcc::Scale> read = read_scale();
    if (!read) std::exit(static_cast<int>(lockstep::report(read.error())));
    return *read;
  }();
  using enum tpcc::generated::Kind;
  std::optional<tpcc::generated::Kind> kind;
  if (command.is_workload("new-order")) kind = new_order;
  if (command.is_workload("payment")) kind = payment;
  if (command.is_workload("order-status")) kind = order_status;
  if (command.is_workload("delivery")) kind = delivery;
  if (command.is_workload("stock-level")) kind = stock_level;
  tpcc::send_input(
      tpcc::generated::input(scale, index, kind),
      [&]<class M>(std::type_identity<M>, auto to, const auto&... fields) { command.ask<M>(to, fields...); });
}

constexpr lockstep::ProgramCommand commands[] = {
    {"populate", "Load the initial rows into an empty node or cluster", populate_command}};

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<tpcc::Catalog, tpcc::Warehouse>(argc, argv, {.load = load, .commands = commands});
}
