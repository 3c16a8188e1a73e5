// SPDX-License-Identifier: Apache-2.0
/// Follows decimals, times, refusals and declared replies from handlers to JSON and OpenAPI.
#include <doctest/doctest.h>

#include "base/json_text.hpp"
#include "lockstep/test_kit.hpp"
#include "protocols/http/openapi.hpp"
#include "protocols/json/message_json.hpp"
#include "quotes_generated.h"

namespace lockstep::quotes_test {

using namespace quotes;
using Price = Fixed<2>;
static_assert(std::same_as<decltype(std::declval<Quote>().price()), Price>);
static_assert(std::same_as<decltype(std::declval<Quote>().rate()), std::optional<Fixed<8>>>);
static_assert(encodable<Bought, Price> && !encodable<Bought, Fixed<3>> && !encodable<Bought, std::int64_t>);

constexpr Price least = *Price::parse("101.25");

struct Dealer {
  static constexpr auto name = "Dealer";
  using Accepts = lockstep::Accepts<Buy, Forward, AskQuote>;
  using Calls = lockstep::Calls<Call<Buy, Bought>>;
  using Replies = lockstep::Replies<ReplyTo<Buy, Bought, Refusal<TooLow>>, ReplyTo<AskQuote, Quote, Refusal<TooLow>>>;

  bool has_traded = false;
  Price total;
  Vector<Price> history;

  void on(const Buy& m, Context& cx) {
    has_traded = true;
    total += m.price();
    history.push_back(m.price());
    if (m.undeclared()) return m.price() < least ? cx.refuse<Bought>(total) : cx.reply<AskQuote>();
    cx.answer<Bought>({.total = total});
    if (m.price() < least) cx.refuse<TooLow>({.least = least, .reason = std::string(100, 'x')});
    cx.after<Forward>(std::chrono::hours(1), {.price = m.price()});
  }
  void on(const Forward& m, Context& cx) { cx.call<Buy>(ref<Dealer>(2), {.price = m.price()}); }
  void answered(const Buy&, const Bought& m, Context& cx) { cx.reply<Bought>(m); }
  void failed(const Buy&, TrapKind why, Context& cx) { cx.reply<TooLow>({.reason = trap_name(why)}); }
  void on(const AskQuote&, Query& q) const {
    if (!has_traded) return q.refuse<TooLow>({});
    const auto level = [](Price price) { return table<Level>({.price = price, .note = "traded"}); };
    q.reply<Quote>({.price = total,
                    .rate = history.size() > 2 ? std::optional(Fixed<8>::of(1)) : std::nullopt,
                    .history = history.view(),
                    .range = Range(least, total, std::array{1, 2}),
                    .levels = history.view() | std::views::transform(level)});
  }
};

TEST_CASE("a refusal rolls its handler back, reaches the client, and is not a trap") {
  TestKit<Dealer> kit;
  const auto dealer = ref<Dealer>(1);
  kit.send<Forward>(dealer, {.price = Price::of(1)});
  kit.expect<TooLow>([](const TooLow& m) { CHECK(m.reason()->str() == "refused"); });
  kit.query<AskQuote>(dealer);
  kit.expect_refusal<TooLow>([](const TooLow& m) { CHECK(m.reason() == nullptr); });
  kit.send<Buy>(dealer, {.price = Price::of(200)});
  kit.expect<Bought>();
  kit.send<Buy>(dealer, {.price = Price::of(100)});
  kit.expect_refusal<TooLow>([](const TooLow& m) { CHECK((m.least() == least && m.reason()->size() == 100)); });
  CHECK(kit.state(dealer).text() == "{has_traded: true, total: 200.00, history: [200.00]}");
  kit.expect_no_traps();

  kit.send<Buy>(dealer, {.price = least});
  kit.expect<Bought>();
  kit.query<AskQuote>(dealer);
  kit.expect<Quote>([](const Quote& m) {
    CHECK((m.price() == *Price::parse("301.25") && !m.rate() && m.size() == 100 && m.range()->high() == m.price()));
    CHECK((Price(m.history()->Get(1)) == least && m.levels()->Get(0)->price() == least));
    CHECK(m.levels()->LookupByKey(Price::Field(Price::of(200)))->note()->str() == "traded");
  });
}

TEST_CASE("a reply or refusal that is not declared is a trap") {
  TestKit<Dealer> kit;
  for (const Price price : {Price::of(1), least}) {
    kit.send<Buy>(ref<Dealer>(1), {.price = price, .undeclared = true});
    kit.expect_trap(TrapKind::misuse);
  }
}

TEST_CASE("JSON has a decimal as a string, and never rounds it") {
  const fbs::Object& quote = *application<Dealer>().message_types().find(message_id<Quote>);
  const auto round_trip = [&](std::string_view json) {
    const auto payload = fbs::message_from_json(quote, json, fbs::JsonStyle::web);
    return payload ? fbs::message_to_json(quote, *payload, fbs::JsonStyle::web) : payload.error().message;
  };
  CHECK(round_trip(R"({"price": "-0.5", "rate": 3, "history": ["92233720368547758.07"]})") ==
        R"({"price":"-0.50","rate":"3.00000000","history":["92233720368547758.07"],"size":100})");
  for (const char* price : {R"("101.255")", "101.25", R"("1e2")", R"("")", "true", R"("92233720368547758.08")"})
    CHECK(round_trip(fmt::format(R"({{"levels": [{{"price": {}}}]}})", price))
              .starts_with("quotes.Quote.levels[0].price must be a string with at most 2 decimal places"));
}

using namespace std::chrono_literals;
static_assert(std::same_as<decltype(std::declval<Expiry>().at()), Time>);
static_assert(std::same_as<decltype(std::declval<quotes::Session>().length()), Duration>);
static_assert(std::same_as<decltype(std::declval<Calendar>().ends()), std::optional<Time>>);
static_assert(encodable<Expiry, Time, std::chrono::hours> && !encodable<Expiry, Duration, Duration>);
static_assert(!encodable<Expiry, std::int64_t, Duration> && !encodable<Expiry, Time, std::int64_t>);

const fbs::Object& calendar_type() {
  return *application<Dealer>().message_types().find(message_id<Calendar>);
}

TEST_CASE("a message takes and returns times and durations in every place") {
  MessageBuilder builder(4096);
  const Time noon = *parse_time("2026-01-07T12:00:00Z");
  const auto encode = [&](const Fields<Calendar>& named) {
    return detail::with_arguments<Calendar>(named,
                                            [&](const auto&... all) { return builder.encode<Calendar>(all...); });
  };
  const auto payload = encode({.starts = noon,
                               .ends = noon + 1h,
                               .pauses = std::array{5min, -1min},
                               .session = quotes::Session(noon, 8h),
                               .expiries = std::array{table<Expiry>(noon + 1ns, 0s), table<Expiry>(noon, 1s)}});

  const Calendar& calendar = decode<Calendar>(payload.data());
  CHECK((calendar.starts() == noon && calendar.ends() == noon + 1h && calendar.session()->length() == 8h));
  CHECK((calendar.pauses()->Get(1) == -1min && calendar.expiries()->Get(0)->grace() == 1s));
  CHECK(fbs::message_to_json(calendar_type(), payload, fbs::JsonStyle::web)
            .starts_with(R"({"starts":"2026-01-07T12:00:00.000000000Z","ends":"2026-01-07T13:00:00.000000000Z",)"
                         R"("pauses":["PT5M","-PT1M"],"session":{"opens":"2026-01-07T12:00:00.000000000Z",)"
                         R"("length":"PT8H"})"));

  CHECK(decode<Expiry>(builder.encode<Expiry>(noon, 2s).data()).grace() == 2s);
  CHECK_THROWS_AS((void)builder.encode<Expiry>(std::chrono::sys_days(3000y / 1 / 1), 0s), std::overflow_error);
}

TEST_CASE("JSON rejects a time or a duration that is a number, or that does not fit") {
  const auto error_of = [](std::string_view json) {
    const auto payload = fbs::message_from_json(calendar_type(), json, fbs::JsonStyle::web);
    return payload ? "" : payload.error().message;
  };
  CHECK(error_of(R"({"starts": "2026-01-07T13:00:00+01:00", "pauses": ["P2D"]})") == "");
  for (const char* time : {"1767787200", R"("2026-01-07T12:00:00")", R"("9999-12-31T23:59:59Z")", "true"})
    CHECK(
        error_of(fmt::format(R"({{"ends": {}}})", time)).starts_with("quotes.Calendar.ends must be an RFC 3339 time"));
  for (const char* duration : {"5", R"("P1M")", R"("P200000D")"})
    CHECK(error_of(fmt::format(R"({{"pauses": [{}]}})", duration)).contains("pauses[0] must be an RFC 3339 duration"));
}

TEST_CASE("OpenAPI has the declared replies and refusals of a request") {
  const auto document = parse_json(http::openapi_document(application<Dealer>()));
  const auto types_of = [&](const std::string& pointer) {
    const auto& schema =
        document.at(nlohmann::json::json_pointer("/paths/~1v1~1Dealer~1{key}~1quotes.Buy/post/responses/" + pointer));
    REQUIRE(schema.size() == 1);
    return schema[0]["properties"]["type"]["const"];
  };
  CHECK(types_of("200/content/application~1json/schema/oneOf") == "quotes.Bought");
  CHECK(types_of("409/content/application~1json/schema/properties/error/properties/refusal/oneOf") == "quotes.TooLow");
  CHECK(document["components"]["schemas"]["quotes.Bought"]["properties"]["total"]["format"] == "decimal");
}

}  // namespace lockstep::quotes_test
