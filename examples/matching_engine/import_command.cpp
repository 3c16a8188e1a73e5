// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <deque>
#include <string>
#include <vector>

#include "base/json_text.hpp"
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
  std::uint64_t stale = 0;            ///< Orders cancelled because the file omits their deletion.
  std::uint64_t traded_at_entry = 0;  ///< New orders that traded immediately here but not on the real exchange.

  [[nodiscard]] Tally& of(Type type) { return by_type[static_cast<std::size_t>(type)]; }
  [[nodiscard]] const Tally& of(Type type) const { return by_type[static_cast<std::size_t>(type)]; }
};

/// Adds the outcome of one message to `summary`.
void count(const LobsterMessage& message, const Reports& reply, Summary& summary) {
  const Event first = reply.reports()->size() == 0 ? Event::Refused : reply.reports()->Get(0)->event();
  if (first == Event::Refused) summary.of(message.type).rejected += 1;
  if (first == Event::Traded && message.type == Type::new_order) summary.traded_at_entry += 1;
}

/// Sends a file's messages in order as pipelined requests.
class Importer {
 public:
  Importer(lockstep::Client client, std::string_view symbol)
      : client_(std::move(client)), book_(lockstep::ref<OrderBook>(symbol)) {}

  lockstep::Result<Summary> run(const std::vector<LobsterMessage>& messages) {
    for (std::size_t i = 0; i < messages.size(); ++i) {
      Tally& tally = summary_.of(messages[i].type);
      tally.lines += 1;
      for (const OrderKey& key : stale_.before(messages[i])) {
        LOCKSTEP_TRY(send({BookMessage::Kind::cancel, {.key = key}}, i));
        summary_.stale += 1;
      }
      if (const auto request = to_book(messages[i])) {
        LOCKSTEP_TRY(send(*request, i));
        tally.sent += 1;
      }
      while (pending_.size() >= max_pending) LOCKSTEP_TRY(collect(messages));
    }
    while (!pending_.empty()) LOCKSTEP_TRY(collect(messages));
    return summary_;
  }

 private:
  static constexpr std::size_t max_pending = 256;
  struct Pending {
    std::uint64_t request = 0;
    std::size_t message = 0;
  };

  lockstep::Result<void> send(const BookMessage& request, std::size_t message) {
    const auto sent =
        as_request(request, [&]<class M>(const auto&... fields) { return client_.send<M>(book_, fields...); });
    if (!sent) return failed(message, pending_.empty() ? message : pending_.front().message, message, sent.error());
    pending_.push_back({*sent, message});
    return {};
  }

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
  lockstep::StringRef<OrderBook> book_;
  std::deque<Pending> pending_;
  StaleOrders stale_;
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
         line("4 execution", Type::execution, "") + line("5 hidden execution", Type::hidden_execution, "") +
         line("6 cross trade", Type::cross, "") + line("7 trading halt", Type::halt, "") +
         fmt::format("{} stale orders cancelled\n", summary.stale);
}

std::string json_of(const Summary& summary) {
  const auto object = [&](Type type) {
    const Tally& tally = summary.of(type);
    return nlohmann::json{{"lines", tally.lines}, {"sent", tally.sent}, {"rejected", tally.rejected}};
  };
  return lockstep::json_object_text({{"schema", "matching.import/1"},
                                     {"new_order", object(Type::new_order)},
                                     {"partial_cancel", object(Type::partial_cancel)},
                                     {"deletion", object(Type::deletion)},
                                     {"execution", object(Type::execution)},
                                     {"hidden_execution", object(Type::hidden_execution)},
                                     {"cross", object(Type::cross)},
                                     {"halt", object(Type::halt)},
                                     {"stale_orders", summary.stale},
                                     {"traded_at_entry", summary.traded_at_entry}});
}

int import_file(const std::string& path, const BookOptions& to, bool json) {
  const auto messages = read_lobster(path);
  if (!messages) return report(messages.error());
  auto client = connect(to.connect);
  if (!client) return report(client.error());
  const auto summary = Importer(std::move(*client), to.symbol).run(*messages);
  if (!summary) return report({summary.error().code, fmt::format("{}: {}", path, summary.error().message)});
  fmt::print("{}", json ? json_of(*summary) + "\n" : text_of(*summary));
  return 0;
}

constexpr const char* mapping =
    R"(A LOBSTER message file lists the order events of one stock. Each event is sent as follows:
  1 new order          limit order of account 1, with the file's order id
  2 partial cancel     reduction by the line's size; the order keeps its queue position
  3 deletion           cancel
  4 execution          trade with the named order, whatever its queue position
  5 hidden execution   skipped
  6 cross trade        skipped
  7 trading halt       price -1 halts trading; 0 and 1 resume it without an auction
A file omits the events before its first line and outside its best price levels. An event for an unknown order is
rejected and changes nothing. An order whose deletion is missing is cancelled as stale when a new order crosses it.
The summary counts both cases. Nothing is sent if any line is invalid.)";

}  // namespace

int import_command(int argc, char** argv) {
  lockstep::cli::Parser parser("Send a LOBSTER message file to a node's book", "matching_engine import");
  lockstep::cli::Command command = parser.root();
  std::string path;
  BookOptions to;
  bool json = false;
  command.text("FILE", &path, "LOBSTER message file (*_message_*.csv), or the output of `generate`").required();
  to.add_to(command);
  command.json_flag(&json);
  command.set_footer(mapping);
  return parse_and_run(parser, argc, argv, [&] { return import_file(path, to, json); });
}

}  // namespace matching
