//! Translates between a [`Bundle`] and the messages that releases up to 0.4.0 send in its place. No other code knows
//! those messages.

use super::{
    Answer, Bundle, ExtendedMint, KeyAnswer, KeyAsk, KeyReply, KeyRequest, Mint, Packed, Refusal,
    Reply, Request,
};
use starling_protocol::document::WriteKind;
use starling_types::{FeatureLevel, Lifespan};

/// The message in which the sender of a bundle expects the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BundleForm {
    Bundle,
    /// One request in a message of its own.
    Single {
        is_write: bool,
    },
    /// A [`Request::Batch`]. Its forwarded writes are all of one kind.
    Batch {
        is_write: bool,
    },
}

impl KeyAsk {
    /// The request for a cluster at a feature level without bundles.
    pub fn unbundled(self, level: FeatureLevel) -> Request {
        match self {
            Self::Read { path, table, part } => Request::Read { path, table, part, hinted: false },
            Self::Turn { path, table, is_over } => Request::Turn { path, table, is_over },
            Self::LoneTurn { path, table } => Request::Turn { path, table, is_over: false },
            Self::Merge { path, table, record }
            | Self::MergeFromReserve { path, table, record } => {
                Request::Merge { path, table, record, answers: false }
            }
            Self::Mint(extended)
            | Self::MintAsLastResort(extended)
            | Self::MintAfterRead(extended, _) => match *extended {
                ExtendedMint { mint, .. } if level.get() == 0 => {
                    Request::Write(Box::new(mint.write))
                }
                ExtendedMint { mint, kind: WriteKind::Whole, sender: None, session: None } => {
                    Request::Mint(Box::new(mint))
                }
                extended => Request::MintExtended(Box::new(extended)),
            },
        }
    }
}

impl Request {
    /// Turns a request about keys into a [`Request::Bundle`]. Other requests stay as they are.
    ///
    /// # Errors
    /// [`Refusal::Malformed`] if a batch has a request that is not about a key.
    pub fn bundled(self) -> Result<(Self, BundleForm), Refusal> {
        let mut is_write = false;
        let mut translate = |request: Self| {
            is_write |= matches!(request, Self::Write(_));
            request.into_key_ask().map(|ask| KeyRequest { ask, request_id: None })
        };
        let (requests, may_wait) = match self {
            Self::Batch(packed) => {
                let open =
                    |it: &Packed<Self>| translate(it.open()?).map_err(|_| Refusal::Malformed);
                (packed.iter().map(open).collect::<Result<_, _>>()?, false)
            }
            Self::Bundle(_) => return Ok((self, BundleForm::Bundle)),
            single => match translate(single) {
                Ok(request) => (vec![request], true),
                Err(other) => return Ok((*other, BundleForm::Bundle)),
            },
        };
        let form =
            if may_wait { BundleForm::Single { is_write } } else { BundleForm::Batch { is_write } };
        Ok((Self::Bundle(Bundle { requests, may_wait }), form))
    }

    fn into_key_ask(self) -> Result<KeyAsk, Box<Self>> {
        let plain = |mint| {
            let (kind, sender, session) = (WriteKind::Whole, None, None);
            KeyAsk::Mint(Box::new(ExtendedMint { mint, kind, sender, session }))
        };
        Ok(match self {
            Self::Read { path, table, part, hinted: false } => KeyAsk::Read { path, table, part },
            Self::Turn { path, table, is_over } => KeyAsk::Turn { path, table, is_over },
            Self::Merge { path, table, record, .. } => KeyAsk::Merge { path, table, record },
            Self::Write(write) => {
                let (lifespan, deadline_ms) = (Lifespan::default(), u64::MAX);
                plain(Mint { write: *write, intent: None, lifespan, deadline_ms })
            }
            Self::Mint(mint) => plain(*mint),
            Self::MintExtended(extended) => KeyAsk::Mint(extended),
            other => return Err(Box::new(other)),
        })
    }
}

impl BundleForm {
    /// The response with these replies, which are in the order of the requests.
    ///
    /// # Errors
    /// The only request was refused.
    pub fn reply(self, mut replies: Vec<KeyReply>) -> Reply {
        let translate = |reply: KeyReply, is_write: bool| match reply? {
            KeyAnswer::Minted(minted, ..) if is_write => {
                Ok(Answer::Written(Box::new(minted.outcome)))
            }
            answer => Ok(answer.into()),
        };
        match (self, &replies[..]) {
            (Self::Single { is_write }, _) => translate(replies.swap_remove(0), is_write),
            (Self::Batch { is_write }, _) => {
                let pack = |reply| Packed::of(&translate(reply, is_write));
                Ok(Answer::Batch(replies.into_iter().map(pack).collect()))
            }
            (Self::Bundle, [Err(refusal)]) => Err(refusal.clone()),
            (Self::Bundle, _) => Ok(Answer::Bundle(replies)),
        }
    }
}
