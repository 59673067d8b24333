//! The macro behind the table of operations: it generates [`super::Operation`], its encoding, and one
//! function for each column.

/// See [`super::operation`] for the format of the entries.
macro_rules! operations {
    (@len) => { 0 };
    (@len $len:expr) => { $len };
    (@has_parameters) => { false };
    (@has_parameters $($parameter:ident)+) => { true };
    (@decode $body:ident $name:ident) => { Operation::$name };
    (@decode $body:ident $name:ident ($value:ident)) => {
        Operation::$name(read($body, "operation")?)
    };
    (@decode $body:ident $name:ident {
        $( $(#[$meta:meta])* $field:ident: $field_type:ty, )*
    }) => {{
        #[derive(Deserialize)]
        struct Parameters {
            $( $(#[$meta])* $field: $field_type, )*
        }
        let Parameters { $($field),* } = read($body, "operation")?;
        Operation::$name { $($field),* }
    }};
    ($(
        $(#[$doc:meta])*
        $number:literal $name:ident
        $( { $( $(#[$meta:meta])* $field:ident: $field_type:ty ),* $(,)? } )?
        $( ($value:ident: $value_type:ty) )?
        => effect: $effect:expr, place: $place:expr, priority: $priority:expr,
        needs: $requirement:expr $(, len: $len:expr)?;
    )*) => {
        #[derive(Debug, Clone, PartialEq, Eq, Serialize)]
        #[serde(untagged)]
        pub enum Operation {
            $(
                $(#[$doc])*
                $name $( { $( $(#[$meta])* $field: $field_type, )* } )? $( ($value_type) )?,
            )*
        }

        #[allow(unused_variables, reason = "few columns depend on all parameters")]
        impl Operation {
            /// Identifies the operation between nodes.
            pub(super) fn number(&self) -> u16 {
                match self {
                    $( Self::$name { .. } => $number, )*
                }
            }

            pub fn effect(&self) -> Effect {
                match self {
                    $( Self::$name $( { $($field),* } )? $( ($value) )? => $effect, )*
                }
            }

            pub fn place(&self) -> Place {
                match self {
                    $( Self::$name $( { $($field),* } )? $( ($value) )? => $place, )*
                }
            }

            pub fn priority(&self) -> Priority {
                match self {
                    $( Self::$name $( { $($field),* } )? $( ($value) )? => $priority, )*
                }
            }

            pub fn requirement(&self) -> Requirement<'_> {
                match self {
                    $( Self::$name $( { $($field),* } )? $( ($value) )? => $requirement, )*
                }
            }

            /// Returns the size of the keys, values and texts in bytes.
            pub fn content_len(&self) -> usize {
                match self {
                    $( Self::$name $( { $($field),* } )? $( ($value) )? => {
                        operations!(@len $($len)?)
                    } )*
                }
            }

            pub(super) fn encode(&self, out: &mut BytesMut) {
                let has_parameters = match self {
                    $( Self::$name { .. } => {
                        operations!(@has_parameters $( $($field)* )? $($value)?)
                    } )*
                };
                if has_parameters { write(out, self) } else { write(out, &NoParameters {}) }
            }

            /// Decodes the parameters of an operation.
            pub(super) fn decode(number: u16, body: &[u8]) -> Result<Self, RpcError> {
                Ok(match number {
                    $( $number => operations!(
                        @decode body $name
                        $( { $( $(#[$meta])* $field: $field_type, )* } )? $( ($value) )?
                    ), )*
                    unknown => {
                        return Err(RpcError::Bad(format!(
                            "this server does not support operation {unknown}: upgrade it"
                        )));
                    }
                })
            }
        }
    };
}

pub(super) use operations;
