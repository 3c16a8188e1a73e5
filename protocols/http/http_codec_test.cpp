// SPDX-License-Identifier: Apache-2.0
#include <doctest/doctest.h>
#include <fmt/format.h>
#include <regex.h>

#include <cstdint>
#include <nlohmann/json.hpp>
#include <random>

#include "base/json_text.hpp"
#include "protocols/http/date_header.hpp"
#include "protocols/http/openapi.hpp"
#include "protocols/http/problem.hpp"
#include "protocols/http/testing/http_fixture.hpp"

namespace lockstep::http_codec_test {

using testing::http_request;
using testing::HttpFixture;

const std::string post_index = "POST /v1/Canvas/1/Index";
const std::string chunked = post_index + " HTTP/1.1\r\nHost: db1\r\nTransfer-Encoding: chunked\r\n\r\n";

std::string rank(int score, const std::string& headers = "") {
  return http_request("POST /v1/Canvas/1/Rank", "{\"score\":" + std::to_string(score) + "}", headers);
}

/// Returns the status codes of all responses, separated by spaces.
std::string statuses(const std::string& output) {
  std::string codes;
  for (std::size_t at = 0; (at = output.find("HTTP/1.1 ", at)) != std::string::npos; ++at)
    if (at == 0 || output[at - 1] == '\n') codes += (codes.empty() ? "" : " ") + output.substr(at + 9, 3);
  return codes;
}

TEST_CASE_FIXTURE(HttpFixture, "every kind of field passes through a body or a query string") {
  CHECK(ask(http_request("POST /v1/test.Canvas/1/lockstep.drawing.Drawing", drawing::web_drawing))
            .ends_with(std::string(R"({"type":"lockstep.drawing.Drawing","body":)") + drawing::web_drawing + "}\n"));
  CHECK(
      ask(http_request(R"(GET /v1/Canvas/1/Search?text=1+%26%22&exact=true&bytes=AP8%3D&near={"x":1,"y":2}&color=Red)"))
          .contains(R"({"text":"1 &\"","exact":true,"bytes":"AP8=","near":{"x":1,"y":"2"},"color":"Red"})"));
  CHECK(stamped() == 1);
  CHECK(ask(http_request("HEAD /v1/Canvas/1/Search")).ends_with("\r\n\r\n"));
}

TEST_CASE_FIXTURE(HttpFixture, "pipelined requests are answered in order, however they are fragmented") {
  const std::string input = rank(1) + "\r\n" + http_request("GET /x") + chunked + "0\r\n\r\n" + chunked +
                            "1\r\n{\r\n1;a=b\r\n}\r\n0\r\nOrigin: trailer\r\n\r\n" + rank(2, "Connection: close\r\n") +
                            rank(3);
  const std::string whole = ask(input);
  CHECK(statuses(whole) == "200 404 200 200 200");
  CHECK(stamped() == 4);
  for (std::size_t bytes = 1; bytes < 70; ++bytes) {
    network.set_chunk_bytes(bytes);
    CHECK(ask(input) == whole);
  }
}

TEST_CASE("a node runs nothing that is meant for another cluster") {
  HttpFixture node(nullptr, 0xab);
  CHECK(node.ask(http_request("GET /v1")).contains(R"("cluster":"00000000000000ab")"));
  const std::string other = "Lockstep-Cluster: 00000000000000ac\r\n";
  for (const std::string& request :
       {rank(1, other), rank(1, other + "Idempotency-Key: a\r\n"), rank(1, other + "Authorization: wrong\r\n"),
        http_request("GET /v1", "", other), http_request("GET /v1/Canvas/1/Search", "", other),
        http_request("GET /v1/Canvas/1/streams/drawings", "", other)}) {
    const std::string output = node.ask(request);
    CHECK(statuses(output) == "421");
    CHECK(output.contains(R"("code":"wrong_cluster")"));
    CHECK(output.contains(R"("executed":"no")"));
  }
  for (const char* const tag : {"", "ab", "0000000000000abx"})
    CHECK(statuses(node.ask(rank(1, fmt::format("Lockstep-Cluster: {}\r\n", tag)))) == "400");
  CHECK(node.stamped() == 0);
  CHECK(statuses(node.ask(rank(1, "Lockstep-Cluster: 00000000000000ab\r\n") + rank(2))) == "200 200");
}

TEST_CASE_FIXTURE(HttpFixture, "a node that does not know its cluster is unavailable to a client that names one") {
  CHECK(ask(http_request("GET /v1")).contains(R"("cluster":null)"));
  CHECK(statuses(ask(rank(1, "Lockstep-Cluster: 00000000000000ab\r\n"))) == "503");
  CHECK(stamped() == 0);
}

TEST_CASE_FIXTURE(HttpFixture, "an invalid request names its fault and is not journaled") {
  const std::string search = "GET /v1/Canvas/1/Search";
  const std::string stream = "GET /v1/Canvas/1/streams/drawings";
  const struct {
    std::string request, status, phrase;
  } cases[] = {{http_request(post_index, R"({"ranks":[{"score":1e10}]})"), "400", R"("field":"ranks[0].score")"},
               {http_request(post_index, "[]"), "400", "must be a JSON object"},
               {http_request(post_index + "?ranks=[]"), "400", R"("field":"ranks")"},
               {http_request(search + "?text=%ff"), "400", "text is not valid UTF-8"},
               {http_request(search + "?text=%f"), "400", "percent escape"},
               {http_request(search + "?text=a&text=b"), "400", "text is given twice"},
               {http_request(search + "?bytes=A"), "400", "bytes must be a base64"},
               {http_request(search, "{}"), "400", "has a body"},
               {http_request(stream + "?from=7"), "400", R"("field":"from")"},
               {http_request(stream + "?form=oldest"), "400", R"("field":"form")"},
               {http_request(stream + "?from=oldest&from=end"), "400", "takes one parameter"},
               {http_request(stream, "", "Last-Event-ID: oldest\r\n"), "400", "must be a stream position"},
               {http_request(search, "", "Lockstep-Read: any\r\n"), "400", "'linearizable', 'stale' or absent"},
               {rank(1, "Lockstep-Read: stale\r\n"), "400", "is not a query"},
               {rank(1, "Lockstep-Redirect: yes\r\n"), "400", "must be 'no' or absent"},
               {http_request("POST /v1/Canvas/10/Index"), "400", "from 0 to 9"},
               {http_request("POST /v1/Canvas/1/Options"), "404", "unknown message 'Options'"},
               {http_request("GET /v1/Canvas/1/Index"), "405", "Allow: POST"},
               {rank(1, "Idempotency-Key:\r\n"), "400", "1 to 255"},
               {rank(1, "Idempotency-Key: " + std::string(256, 'k') + "\r\n"), "400", "1 to 255"},
               {rank(1, "Idempotency-Key: a\r\nidempotency-key: b\r\n"), "400", "given twice"},
               {rank(1, "Transfer-Encoding: chunked\r\n") + rank(2), "400", "Connection: close"},
               {post_index + " HTTP/1.1\r\nHost: db1\r\nTransfer-Encoding: gzip\r\n\r\n" + rank(2), "400", "chunked"},
               {post_index + " HTTP/1.1\r\n\r\n", "400", "Host"},
               {rank(1, "A: " + std::string(17'000, 'a') + "\r\n"), "431", "too_large"},
               {chunked + "ffffff\r\n", "413", "too_large"},
               {chunked + "1;" + std::string(3000, 'a'), "431", "too_large"},
               {chunked + std::string(3000, '0'), "431", "too_large"},
               {chunked + "0\r\nA: " + std::string(3000, 'a'), "431", "too_large"},
               {http_request(search + "?text=" + std::string(3000, 'a')), "413", "when encoded"},
               {rank(1, "Origin: https://shop.example.evil\r\n"), "403", "[http] origins"},
               {rank(1, "Origin: null\r\n"), "403", "[http] origins"},
               {http_request(search, "", "Sec-Fetch-Site: cross-site\r\n"), "403", "CORS"},
               {search + " HTTP/1.1\r\nHost: 127.0.0.1.evil:80\r\n\r\n", "403", "[http] hosts"}};
  for (const auto& each : cases) {
    const std::string output = ask(each.request);
    CAPTURE(output);
    CHECK(statuses(output) == each.status);
    CHECK(output.contains(each.phrase));
    CHECK_FALSE(output.contains("Access-Control"));
  }
  CHECK(stamped() == 0);
}

TEST_CASE_FIXTURE(HttpFixture, "a request must name one well-formed host") {
  const auto status_with = [&](const std::string& host) {
    return statuses(ask("GET /v1 HTTP/1.1\r\nHost: " + host + "\r\n\r\n"));
  };
  for (const std::string host : {"db1", "DB1:", "127.0.0.1:8080", "[::1]", "[::ffff:1.2.3.4]:1"}) {
    CAPTURE(host);
    CHECK(status_with(host) == "200");
  }
  CHECK(status_with("a%2Db") == "403");
  for (const std::string host : {"", ":80", "db1:x", "db1:1:2", "db1 db1", "db1/a", "a@db1", "a%2", "::1", "[", "[]",
                                 "[::1", "[evil]", "[::1]x", "http://db1", "db1\r\nHost: db1"}) {
    CAPTURE(host);
    CHECK(status_with(host) == "400");
  }
  CHECK(statuses(ask("GET /v1 HTTP/1.0\r\n\r\n")) == "200");
  CHECK(statuses(ask("GET /v1 HTTP/1.0\r\nHost: [\r\n\r\n")) == "400");
}

TEST_CASE_FIXTURE(HttpFixture, "the authority of a URL in the request line replaces the Host header") {
  CHECK(ask("GET HTTP://db1:80/v1/Canvas/1/Search?text=a HTTP/1.1\r\nHost: evil\r\n\r\n").contains(R"("text":"a")"));
  CHECK(statuses(ask(http_request("GET https://[::1]/v1"))) == "200");
  CHECK(statuses(ask(http_request("GET http://db1?a"))) == statuses(ask(http_request("GET /?a"))));
  CHECK(statuses(ask(http_request("GET http://evil/v1"))) == "403");
  CHECK(statuses(ask("GET http://evil/v1 HTTP/1.0\r\n\r\n")) == "403");
  CHECK(statuses(ask(http_request("GET http://localhost@evil/v1"))) == "400");
  CHECK(statuses(ask(http_request("GET http:///v1"))) == "400");
  CHECK(statuses(ask("GET http://db1/v1 HTTP/1.1\r\n\r\n")) == "400");
}

TEST_CASE("the Date header follows the clock in both directions") {
  constexpr std::int64_t second_ns = 1'000'000'000;
  http::DateHeader date;
  CHECK(date.line_at(784'111'777 * second_ns) == "Date: Sun, 06 Nov 1994 08:49:37 GMT\r\n");
  CHECK(date.line_at(1'835'481'600 * second_ns - 1) == "Date: Tue, 29 Feb 2028 23:59:59 GMT\r\n");
  CHECK(date.line_at(0) == "Date: Thu, 01 Jan 1970 00:00:00 GMT\r\n");
}

TEST_CASE_FIXTURE(HttpFixture, "replies and errors have the date of the poll") {
  int second = 0;
  for (const std::string& request : {rank(1), http_request("GET /x"), std::string("nonsense\r\n\r\n")}) {
    steady_ns += 1'000'000'000;
    ++second;
    CHECK(ask(request).contains(fmt::format("\r\nDate: Thu, 01 Jan 1970 00:00:0{} GMT\r\n", second)));
  }
}

template <class Rule>
struct Keyed {
  static constexpr auto name = "keyed";
  using Keys = Rule;
  using Accepts = lockstep::Accepts<drawing::Rank>;

  void on(const drawing::Rank&, Context&) {}
};

template <std::uint64_t first, std::uint64_t last>
nlohmann::json key_schema() {
  const nlohmann::json document = parse_json(http::openapi_document(application<Keyed<Keys<first, last>>>()));
  return document.at("paths")
      .at("/v1/keyed/{key}/lockstep.drawing.Rank")
      .at("post")
      .at("parameters")
      .at(0)
      .at("schema");
}

/// Tries the numbers that differ from a limit in one digit, and their neighbours.
template <std::uint64_t first, std::uint64_t last>
void check_key_pattern() {
  const std::string pattern = key_schema<first, last>().at("pattern");
  CAPTURE(pattern);
  regex_t compiled{};
  REQUIRE(::regcomp(&compiled, pattern.c_str(), REG_EXTENDED | REG_NOSUB) == 0);
  const auto matches = [&](const std::string& key) { return ::regexec(&compiled, key.c_str(), 0, nullptr, 0) == 0; };

  std::uint64_t power = 1;
  for (int digit = 0; digit < 20; ++digit) {
    for (const std::uint64_t base : {std::uint64_t{0}, first, last})
      for (const std::uint64_t key : {base, base - power, base + power, base + power - 1, base - base % power - 1})
        CHECK_MESSAGE(matches(std::to_string(key)) == (first <= key && key <= last), key);
    power *= 10;
  }
  CHECK_FALSE(matches("18446744073709551616"));
  ::regfree(&compiled);
}

TEST_CASE("OpenAPI states the range of integer keys") {
  CHECK(json_text(key_schema<1, 9>()) == R"({"format":"int64","maximum":9,"minimum":1,"type":"integer"})");
  check_key_pattern<0, UINT64_MAX>();
  check_key_pattern<1'000'000'000'042, 9'000'001'000'000'000'000>();
  check_key_pattern<UINT64_MAX, UINT64_MAX>();
}

TEST_CASE_FIXTURE(HttpFixture, "a configured origin gets CORS headers") {
  const std::string origin = "Origin: https://shop.example\r\n";
  CHECK(ask(http_request("OPTIONS /v1", "", origin + "Access-Control-Request-Headers: authorization\r\n"))
            .contains("Access-Control-Allow-Headers: authorization\r\n"));
  CHECK(ask(rank(1, origin)).contains("Access-Control-Allow-" + origin));
  CHECK(stamped() == 1);
}

TEST_CASE_FIXTURE(HttpFixture, "a client is asked for its body once, and must send it within the frame timeout") {
  const io::ConnectionId client = network.connect(1);
  const std::string request = rank(1, "Expect: 100-continue\r\n");
  CHECK(statuses(exchange(client, request.substr(0, request.find('{')))) == "100");
  steady_ns += 20'000'000'000;
  CHECK(exchange(client, "{").empty());
  CHECK(network.is_open(client));
  steady_ns += 20'000'000'000;
  poll_times(3);
  CHECK_FALSE(network.is_open(client));
}

TEST_CASE_FIXTURE(HttpFixture, "a request that waits for capacity is submitted once") {
  const std::string request = http_request("POST /v1/Canvas/1/Entry", R"({"name":")" + std::string(2000, 'n') + "\"}");
  std::vector<io::ConnectionId> clients;
  while (clients.size() < 60) send_and_poll(clients.emplace_back(network.connect(1)), request, 2);
  REQUIRE(stamped() < clients.size());
  for (const io::ConnectionId client : clients) CHECK(exchange(client, "").ends_with("nnn\"}}\n"));
  CHECK(stamped() == clients.size());
}

TEST_CASE_FIXTURE(HttpFixture, "a request does not run if it has waited for so long that its key may have expired") {
  const std::string request = http_request("POST /v1/Canvas/1/Entry", R"({"name":")" + std::string(2000, 'n') + "\"}",
                                           "Idempotency-Key: a\r\n");
  std::vector<io::ConnectionId> clients;
  while (clients.size() < 60) send_and_poll(clients.emplace_back(network.connect(1)), request, 2);
  steady_ns += 2'000'000'000;
  CHECK(statuses(exchange(clients.front(), "")) == "200");
  CHECK(exchange(clients.back(), "").ends_with("\"executed\":\"unknown\"}}\n"));
}

TEST_CASE_FIXTURE(HttpFixture, "the wait of a pipelined request includes that of the requests before it") {
  const auto request = [](const char* headers) {
    return http_request("POST /v1/Canvas/1/Entry", R"({"name":"n"})", headers);
  };
  const io::ConnectionId client = network.connect(1);
  send_and_poll(client, request("") + request("") + request("Idempotency-Key: a\r\n"), 2);
  execute();
  poll_times(3);
  steady_ns += 2'000'000'000;
  CHECK(statuses(exchange(client, "")) == "200 200 503");

  const io::ConnectionId idle = network.connect(1);
  CHECK(statuses(exchange(idle, request("") + request(""))) == "200 200");
  steady_ns += 2'000'000'000;
  CHECK(statuses(exchange(idle, request("Idempotency-Key: b\r\n"))) == "200");
}

TEST_CASE("a deposed leader reports an unknown outcome, and then redirects") {
  Leadership leadership;
  leadership.sequencing = true;
  leadership.leader = 1;
  leadership.members.set({1, "db1:7070", "http://db1:80"});
  leadership.members.set({2, "db2:7070", "http://db2:80"});
  HttpFixture node(&leadership);
  const io::ConnectionId busy = node.network.connect(1);
  const io::ConnectionId idle = node.network.connect(1);
  node.send_and_poll(busy, rank(1), 2);
  leadership.step_down();
  CHECK(node.exchange(busy, "").ends_with("\"executed\":\"unknown\"}}\n"));
  CHECK(statuses(node.exchange(idle, rank(1))) == "503");
  leadership.leader = 2;
  CHECK(node.exchange(idle, rank(1)).contains("Location: http://db2:80/v1/Canvas/1/Rank\r\n"));
  CHECK(statuses(node.ask(rank(1, "Lockstep-Redirect: no\r\n") + http_request("GET /v1/Canvas/1/Search") +
                          http_request("GET /v1/Canvas/1/Search", "", "Lockstep-Read: stale\r\n"))) == "503 307 200");
}

TEST_CASE("an event that no member can send is a final error") {
  CHECK(http::problem_of({wire::WireError::too_large}).kind.code == "too_large");
  CHECK(http::problem_of({wire::WireError::halted}).kind.code == "unavailable");
}

TEST_CASE("an error says whether the request took effect") {
  using enum wire::WireError;
  const struct {
    wire::WireError error;
    std::string_view status, code, executed;
  } cases[] = {{incomplete, "500", "incomplete", "yes"},
               {reply_lost, "410", "reply_lost", "yes"},
               {pending, "202", "pending", "unknown"},
               {quarantined, "422", "quarantined", "no"},
               {unsupported, "400", "unsupported", "no"}};
  for (const auto& each : cases) {
    const auto kind = http::problem_of({each.error}).kind;
    CHECK(kind.code == each.code);
    CHECK(kind.status.starts_with(each.status));
    CHECK(kind.executed == each.executed);
  }
}

TEST_CASE_FIXTURE(HttpFixture, "randomly edited requests get well-formed responses") {
  for (unsigned seed = 0; seed < 1000; ++seed) {
    CAPTURE(seed);
    std::mt19937 random(seed);
    std::string input(4 + random() % 12, '\0');
    for (char& c : input) c = static_cast<char>(random());
    if (seed % 4 != 0) input[0] |= 3;
    attack(input);
  }
  CHECK(stamped() > 500);
}

}  // namespace lockstep::http_codec_test
