// SPDX-License-Identifier: Apache-2.0
// Derives the types of actors, messages and events from the `paths` type that openapi-typescript generates.
// If `Paths` is `any`, all names and fields are allowed.

/** A reply or an event of a client without generated types. */
export interface Message {
  type: string | null;
  body: any;
}

type IfTyped<Paths, Typed, Untyped> = 0 extends 1 & Paths ? Untyped : Typed;
type At<Paths, Actor extends string, Name extends string> = Paths[`/v1/${Actor}/{key}/${Name}` & keyof Paths];
type Content<Part> = Part extends { content: infer Media } ? Media[keyof Media] : never;
type Success<Operation> = Operation extends { responses: { 200: infer Response } } ? Content<Response> : never;
type ActorOf<Path> = Path extends `/v1/${infer Actor}/{key}/${string}` ? Actor : never;

/** The text after `Prefix` in each OpenAPI path that starts with `Prefix` and supports the HTTP `Methods`. */
type Names<Paths, Prefix extends string, Methods> = IfTyped<
  Paths,
  { [P in keyof Paths]: [P, Paths[P]] extends [`${Prefix}${infer Name}`, Methods] ? Name : never }[keyof Paths],
  string
> &
  string;

export type ActorName<Paths> = IfTyped<Paths, ActorOf<keyof Paths>, string> & string;
export type RequestName<Paths, Actor extends string> = Names<Paths, `/v1/${Actor}/{key}/`, { get?: never; post: {} }>;
export type QueryName<Paths, Actor extends string> = Names<Paths, `/v1/${Actor}/{key}/`, { get: {}; post: {} }>;
export type StreamName<Paths, Actor extends string> = Names<Paths, `/v1/${Actor}/{key}/streams/`, { get: {} }>;

export type Fields<Paths, Actor extends string, Name extends string> = IfTyped<
  Paths,
  At<Paths, Actor, Name> extends { post: { requestBody?: infer Body } } ? Content<Body> : never,
  object
>;
export type Reply<Paths, Actor extends string, Name extends string> = IfTyped<
  Paths,
  At<Paths, Actor, Name> extends { post: infer Operation } ? Success<Operation> : never,
  Message
>;
/** The errors with which an actor has declared that it may refuse a request. If there are none, the body is unknown. */
export type Refusal<Paths, Actor extends string, Name extends string> = IfTyped<
  Paths,
  At<Paths, Actor, Name> extends { post: { responses: { 409: infer Response } } }
    ? Content<Response> extends { error: { refusal: infer Declared } }
      ? Declared
      : never
    : { type: string; body: unknown },
  Message
>;

export type StreamEvent<Paths, Actor extends string, Name extends string> = IfTyped<
  Paths,
  At<Paths, Actor, `streams/${Name}`> extends { get: infer Operation } ? Success<Operation> : never,
  Message
>;
