// SPDX-License-Identifier: Apache-2.0
#include "protocols/http/event_stream.hpp"

#include <fmt/format.h>

#include <iterator>
#include <utility>

#include "protocols/http/exchange.hpp"

namespace lockstep::http {

Checked<void> EventStream::open(Connection& connection, const Resource& resource) {
  Exchange& exchange = exchange_of(connection);
  const bool is_resuming = !exchange.request[Header::last_event_id].empty();
  std::string_view from = is_resuming ? exchange.request[Header::last_event_id] : "end";
  for (const auto& parameter : resource.parameters) {
    if (parameter.name != "from" || &parameter != resource.parameters.data())
      return reject(problems::invalid_field, "a stream takes one parameter: from", std::string(parameter.name));
    if (!is_resuming) from = parameter.text;
  }
  Subscriptions::Request wanted{
      .id = 1, .actor = resource.actor, .stream = resource.stream, .principal = connection.principal};
  if (const auto position = StreamPosition::parse(from)) {
    wanted.start = StreamStart::position;
    wanted.position = *position;
  } else if (is_resuming) {
    return reject(problems::invalid_header, "Last-Event-ID must be a stream position", "Last-Event-ID");
  } else if (from == "oldest") {
    wanted.start = StreamStart::oldest;
  } else if (from != "end") {
    return reject(problems::invalid_field, "from must be a stream position, oldest or end", "from");
  }
  if (const auto error = subscriptions_.open(connection, wanted, *this)) return std::unexpected(problem_of(*error));
  exchange.request.keeps_alive = false;
  exchange.stage = Exchange::Stage::subscribing;
  return {};
}

void EventStream::write_item(Connection& connection, std::uint64_t, const wire::StreamItem& item,
                             std::uint32_t message_type, std::span<const std::byte> message) {
  std::string& out = outbox_.open(connection);
  const bool is_first =
      std::exchange(exchange_of(connection).stage, Exchange::Stage::streaming) == Exchange::Stage::subscribing;
  if (is_first) {
    exchange_of(connection).write_head(out, "200 OK");
    out += "Content-Type: text/event-stream\r\nX-Accel-Buffering: no\r\n\r\n";  // nginx would otherwise delay events.
  }
  StreamPosition::TextBuffer buffer;
  const std::string_view position = item.position.text(buffer);
  const auto notify = [&](std::string_view name) {
    fmt::format_to(std::back_inserter(out), "event: {0}\nid: {1}\ndata: {{\"position\":\"{1}\"}}\n\n", name, position);
  };
  switch (item.kind) {
    case StreamItemKind::gap:
      return notify("gap");
    case StreamItemKind::reset:
      return notify("reset");
    case StreamItemKind::heartbeat:
      if (is_first) return notify("start");
      out.append(": heartbeat\nid: ").append(position).append("\n\n");
      return;
    case StreamItemKind::event:
      if (const auto json = bodies_.print(message_type, message))
        out.append("id: ").append(position).append("\ndata: ").append(*json).append("\n\n");
      else
        out += fmt::format("event: error\nid: {}\ndata: {}\n\n", position, json.error().json());
  }
}

bool EventStream::write_end(Connection& connection, std::uint64_t, const wire::ErrorBody& error) {
  if (exchange_of(connection).stage == Exchange::Stage::subscribing)
    exchange_of(connection).respond(outbox_.open(connection), problem_of(error));
  else
    outbox_.open(connection) += fmt::format("event: error\ndata: {}\n\n", problem_of(error).json());
  return true;
}

}  // namespace lockstep::http
