// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "commands.hpp"
#include "lobster.hpp"
#include "order_book.hpp"

namespace matching {
namespace {

using Type = LobsterMessage::Type;

/// Counts for one LOBSTER message type.
struct Tally {
  std::uint64_t lines = 0;
  std::uint64_t sent = 0;
  std::uint64_t rejected = 0;
};

struct Summary {
  Tally by_type[8];                   ///< Indexed by message type.
  std::uint64_t named = 0;            ///< Imported trades that matched only the order that the file specifies.
  std::uint64_t others = 0;           ///< Imported trades that matched a different order than the file specifies.
  std::uint64_t none = 0;             ///< Imported trades that matched no order in the book.
  std::uint64_t traded_at_entry = 0;  ///< New orders that traded immediately here but not on the real exchange.

  [[nodiscard]] Tally& of(Type type) { return by_type[static_cast<std::size_t>(type)]; }
  [[nodiscard]] const Tally& of(Type type) const { return by_type[static_cast<std::size_t>(type)]; }
};

/// Adds the outcome of one message to `summary`.
void count(const LobsterMessage& message, const Reports& reply, Summary& summary) {
  std::uint64_t trades = 0;
  std::uint64_t with_named = 0;
  for (const ExecutionReport* report : *reply.reports()) {
    if (report->event() == Event::Refused) summary.of(message.type).rejected += 1;
    if (report->event() != Event::Traded) continue;
    trades += 1;
    with_named += report->resting_account() == resting_account &&
                          report->resting_order() == static_cast<std::uint64_t>(message.order)
                      ? 1U
                      : 0U;
  }
  if (message.type == Type::new_order) summary.traded_at_entry += trades != 0 ? 1U : 0U;
  if (message.type != Type::execution) return;
  if (trades == 0) {
    summary.none += 1;
  } else {
    (trades == with_named ? summary.named : summary.others) += 1;
  }
}

/// Sends a file's messages in order as pipelined requests.
class Importer {
 public:
  Importer(lockstep::Client client, std::uint64_t symbol) : client_(std::move(client)), book_{symbol} {}

  lockstep::Result<Summary> run(const std::vector<LobsterMessage>& messages) {
    for (std::size_t i = 0; i < messages.size(); ++i) {
      Tally& tally = summary_.of(messages[i].type);
      tally.lines += 1;
      const auto message = to_book(messages[i], i + 1);
      if (!message) continue;
      const auto sent =
          as_request(*message, [&]<class M>(const auto&... fields) { return client_.send<M>(book_, fields...); });
      if (!sent) return failed(i, pending_.empty() ? i : pending_.front().message, i, sent.error());
      tally.sent += 1;
      pending_.push_back({*sent, i});
      if (pending_.size() < max_pending) continue;
      if (auto collected = collect(messages); !collected) return std::unexpected(collected.error());
    }
    while (!pending_.empty())
      if (auto collected = collect(messages); !collected) return std::unexpected(collected.error());
    return summary_;
  }

 private:
  static constexpr std::size_t max_pending = 256;
  struct Pending {
    std::uint64_t request = 0;
    std::size_t message = 0;
  };

  lockstep::Result<void> collect(const std::vector<LobsterMessage>& messages) {
    const Pending oldest = pending_.front();
    const std::size_t last_sent = pending_.back().message;
    pending_.pop_front();
    const auto reply = client_.collect(oldest.request);
    if (!reply) return failed(oldest.message, oldest.message, last_sent, reply.error());
    const Reports* const reports = reply->as<Reports>();
    if (reports == nullptr)
      return lockstep::fail(
          lockstep::ErrorCode::io,
          fmt::format(
              "line {}: unexpected reply type; check that the node runs the same version of the matching engine",
              oldest.message + 1));
    count(messages[oldest.message], *reports, summary_);
    return {};
  }
  /// Returns the error for a failed import. Messages `open` to `last_sent` got no reply but may have been applied.
  static std::unexpected<lockstep::Error> failed(std::size_t message, std::size_t open, std::size_t last_sent,
                                                 const lockstep::ClientError& error) {
    return lockstep::fail(
        lockstep::ErrorCode::io,
        fmt::format("line {}: {}; the lines before line {} were acknowledged, and lines {} to {} may have been applied",
                    message + 1, error.message, open + 1, open + 1, last_sent + 1));
  }

  lockstep::Client client_;
  lockstep::Ref<OrderBook> book_;
  std::deque<Pending> pending_;
  Summary summary_;
};

std::string text_of(const Summary& summary) {
  const auto line = [&](const char* name, Type type, const std::string& more) {
    const Tally& tally = summary.of(type);
    return fmt::format("{:<22}{:>10} lines {:>10} sent {:>10} rejected{}\n", name, tally.lines, tally.sent,
                       tally.rejected, more);
  };
  return line("1 new order", Type::new_order, fmt::format(", {} traded on entry", summary.traded_at_entry)) +
         line("2 partial cancel", Type::partial_cancel, "") + line("3 deletion", Type::deletion, "") +
         line("4 execution", Type::execution,
              fmt::format(": {} matched the named order, {} matched other orders, {} unmatched", summary.named,
                          summary.others, summary.none)) +
         line("5 hidden execution", Type::hidden_execution, "") + line("6 cross trade", Type::cross, "") +
         line("7 trading halt", Type::halt, "");
}

std::string json_of(const Summary& summary) {
  const auto object = [&](const char* name, Type type) {
    const Tally& tally = summary.of(type);
    return fmt::format(R"("{}": {{"lines": {}, "sent": {}, "rejected": {}}}, )", name, tally.lines, tally.sent,
                       tally.rejected);
  };
  std::string json = R"({"schema": "matching.import/1", )";
  json += object("new_order", Type::new_order);
  json += object("partial_cancel", Type::partial_cancel);
  json += object("deletion", Type::deletion);
  json += object("execution", Type::execution);
  json += object("hidden_execution", Type::hidden_execution);
  json += object("cross", Type::cross);
  json += object("halt", Type::halt);
  json += fmt::format(R"("executed_named": {}, "executed_others": {}, "executed_none": {}, "traded_at_entry": {}}})",
                      summary.named, summary.others, summary.none, summary.traded_at_entry);
  return json + "\n";
}

int import_file(const std::string& path, const BookOptions& to, bool json) {
  const auto messages = read_lobster(path);
  if (!messages) return report(messages.error());
  auto client = connect(to.connect);
  if (!client) return report(client.error());
  const auto summary = Importer(std::move(*client), to.symbol).run(*messages);
  if (!summary) return report({summary.error().code, fmt::format("{}: {}", path, summary.error().message)});
  fmt::print("{}", json ? json_of(*summary) : text_of(*summary));
  return 0;
}

constexpr const char* mapping =
    "A LOBSTER message file lists the order events of one stock. Each event is sent as follows:\n  1 new order         "
    " limit order\n  2 partial cancel     reduction by the line's size; the order keeps its queue position\n  3 "
    "deletion           cancel\n  4 execution          immediate-or-cancel order on the opposite side, at the line's "
    "price and size\n  5 hidden execution   skipped\n  6 cross trade        skipped\n  7 trading halt       price -1 "
    "halts trading; 0 and 1 resume it without an auction\nNew orders use account 1 and keep their ids. Executions use "
    "account 2, with the line number as id.\nA file may refer to orders placed before its first line. Their cancels "
    "are rejected, and their executions\nmatch other orders or none. The summary counts these cases. Nothing is sent "
    "if any line is invalid.";

}  // namespace

int import_command(int argc, char** argv) {
  lockstep::cli::Parser parser("Send a LOBSTER message file to a node's book", "matching_engine import");
  lockstep::cli::Command command = parser.root();
  std::string path;
  BookOptions to;
  bool json = false;
  command.text("FILE", &path, "TICKER_DATE_..._message_LEVEL.csv, or the output of `generate`").required();
  to.add_to(command);
  command.json_flag(&json);
  command.set_footer(mapping);
  return parse_and_run(parser, argc, argv, [&] { return import_file(path, to, json); });
}

}  // namespace matching
